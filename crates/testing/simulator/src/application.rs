//! Runs a complete word count application in the simulation. Its instances use the real streams library, and the
//! simulator kills, stops and replaces them.
//! Requests use the simulated network and timers use the simulated clock. State is stored in a real directory, because
//! the library's database cannot use the simulated disk.

mod verifier;

pub(crate) use verifier::retry_until_ok;

use crate::machine::CLIENT_PORT;
use crate::machine::peers::{ProcessScopedTransport, SimNetwork};
use crate::model::EventCounts;
use crate::negative_controls::InjectedBug;
use crate::options::{Options, RngSubsystem, subsystem_rng};
use crate::trace::Trace;
use client::{Client, ClientOptions};
use network::PeerTransport;
use std::cell::RefCell;
use std::path::PathBuf;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Waker};
use std::time::Duration;
use streams::dsl::StreamsBuilder;
use streams::{App, GroupProtocol, Handle, ProcessingGuarantee, StateStorage};
use tokio::sync::watch;
use tokio::task::LocalSet;
use types::{SeededRng, Uuid};
use verifier::{COUNTS_TOPIC, STATE_STORE_NAME, WORDS_TOPIC, WordCountVerifier};

const APPLICATION_NAME: &str = "counter";
const INSTANCE_COUNT: usize = 2;
/// The number of the simulated machine that runs the first application instance. It is higher than the machine number
/// of any cluster node. The process that verifies the application's output runs on machine
/// `FIRST_APP_MACHINE_INDEX - 1`.
const FIRST_APP_MACHINE_INDEX: usize = 20;
/// The backoff between attempts to reach the cluster.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

fn count_words(builder: &StreamsBuilder) {
    builder
        .stream::<String, String>(WORDS_TOPIC)
        .group_by(|_, word| word.clone())
        .count(STATE_STORE_NAME)
        .to_stream()
        .to(COUNTS_TOPIC);
}

/// A simulated process and its result. Dropping it kills the process.
pub(crate) struct SimProcess<T> {
    tasks: LocalSet,
    result: Rc<RefCell<Option<T>>>,
    /// Requests a graceful shutdown.
    stop_signal: watch::Sender<bool>,
    /// Keeps the process's simulated connections working until this guard is dropped.
    _liveness_guard: Arc<()>,
}

impl<T: 'static> SimProcess<T> {
    /// Starts a process of the streams application on `machine`.
    fn start<F: Future<Output = T> + 'static>(
        between: &SimNetwork,
        machine: usize,
        main_fn: impl FnOnce(Client, watch::Receiver<bool>) -> F + 'static,
    ) -> SimProcess<T> {
        let bootstrap = format!("127.0.0.1:{CLIENT_PORT}");
        SimProcess::connect(
            between.app_transport(machine),
            bootstrap,
            ClientOptions::default(),
            main_fn,
        )
    }

    /// Connects to a cluster, retrying until it responds, and then runs `main_fn`.
    pub(crate) fn connect<F: Future<Output = T> + 'static>(
        transport: Arc<dyn PeerTransport>,
        bootstrap: String,
        mut options: ClientOptions,
        main_fn: impl FnOnce(Client, watch::Receiver<bool>) -> F + 'static,
    ) -> SimProcess<T> {
        let (tasks, result, alive) = (LocalSet::new(), Rc::new(RefCell::new(None)), Arc::new(()));
        options.channel.peer_transport = Some(Arc::new(ProcessScopedTransport {
            inner: transport,
            process: Arc::downgrade(&alive),
        }));
        let ((stop_signal, stops), ended) = (watch::channel(false), Rc::clone(&result));
        tasks.spawn_local(async move {
            let client = loop {
                match Client::connect(&bootstrap, options.clone()).await {
                    Ok(client) => break client,
                    Err(_) => tokio::time::sleep(RETRY_BACKOFF).await,
                }
            };
            ended.replace(Some(main_fn(client, stops).await));
        });
        SimProcess {
            tasks,
            result,
            stop_signal,
            _liveness_guard: alive,
        }
    }

    /// Polls the process's tasks. The first call after the process has finished returns its result; all other calls
    /// return `None`.
    pub(crate) fn poll(&mut self) -> Option<T> {
        let _all_done = Pin::new(&mut self.tasks).poll(&mut Context::from_waker(Waker::noop()));
        self.result.take()
    }
}

/// A machine that the application runs on.
struct StreamsInstance {
    process: Option<SimProcess<Result<(), streams::Error>>>,
    state_dir: PathBuf,
}

impl Drop for StreamsInstance {
    fn drop(&mut self) {
        self.process = None;
        // Ignore a failure to remove the state directory, because later runs remove any leftover directory before they
        // use it.
        drop(std::fs::remove_dir_all(&self.state_dir));
    }
}

impl StreamsInstance {
    /// Creates an application instance on a machine with an empty disk. Writes a process ID derived from the run's
    /// seed, because the streams library would otherwise generate a random one and make the run nondeterministic.
    fn new(rng: &mut SeededRng) -> StreamsInstance {
        static NEXT_DIR_ID: AtomicU64 = AtomicU64::new(0);
        let name = format!(
            "thalweg-sim-{}-{}",
            std::process::id(),
            NEXT_DIR_ID.fetch_add(1, Ordering::Relaxed)
        );
        let state_dir = std::env::temp_dir().join(name);
        drop(std::fs::remove_dir_all(&state_dir));
        let instance_dir = state_dir.join(APPLICATION_NAME).join("0");
        let written = std::fs::create_dir_all(&instance_dir).and_then(|()| {
            std::fs::write(instance_dir.join("process"), Uuid::random(rng).to_string())
        });
        written.expect("the temporary directory should be writable");
        StreamsInstance {
            process: None,
            state_dir,
        }
    }
}

/// The application instances and the verifier that checks their results.
pub(crate) struct SimStreamsApplication {
    rng: SeededRng,
    options: streams::StreamsOptions,
    instances: Vec<StreamsInstance>,
    /// The handle of the instance that was started last.
    handle: Rc<RefCell<Option<Handle>>>,
    verifier: SimProcess<Result<u64, String>>,
    has_topics: watch::Receiver<bool>,
    is_verified: bool,
}

impl SimStreamsApplication {
    pub(crate) fn new(run: &Options, between: &SimNetwork) -> SimStreamsApplication {
        let mut rng = subsystem_rng(run.seed, RngSubsystem::Application);
        let mut options = streams::StreamsOptions {
            commit_interval: Duration::from_millis(rng.below(300)),
            cache_entries_max: if rng.below(2) == 0 { 0 } else { 100 },
            state_storage: if rng.below(4) == 0 {
                StateStorage::Disk
            } else {
                StateStorage::Memory
            },
            group_protocol: GroupProtocol::Streams,
            serve_remote_queries: true,
            ..streams::StreamsOptions::default()
        };
        if run.seed % 2 == 1 {
            (options.group_protocol, options.standby_replicas) =
                (GroupProtocol::Classic, rng.below(2) as usize);
            options.session_timeout = Duration::from_secs(3);
        }
        if run.control == Some(InjectedBug::OffsetsCommittedSeparately) {
            options.guarantee = ProcessingGuarantee::AtLeastOnce;
        }
        let (handle, (topics_created, has_topics)) = (Rc::default(), watch::channel(false));
        let witness = WordCountVerifier {
            rng: SeededRng::new(rng.next_u64()),
            handle: Rc::clone(&handle),
            has_topics: topics_created,
            expects_intermediate_counts: options.cache_entries_max == 0,
        };
        SimStreamsApplication {
            instances: (0..INSTANCE_COUNT)
                .map(|_| StreamsInstance::new(&mut rng))
                .collect(),
            verifier: SimProcess::start(between, FIRST_APP_MACHINE_INDEX - 1, |client, stop| {
                witness.run(client, stop)
            }),
            rng,
            options,
            handle,
            has_topics,
            is_verified: false,
        }
    }

    /// Polls all processes. Instances that have exited are restarted after a random delay.
    pub(crate) async fn poll_processes(
        &mut self,
        between: &mut SimNetwork,
        seen: &mut EventCounts,
    ) -> Result<(), String> {
        if let Some(counted) = self.verifier.poll() {
            seen.counted += counted?;
            self.is_verified = true;
        }
        for at in 0..INSTANCE_COUNT {
            match self.instances[at].process.as_mut().map(SimProcess::poll) {
                None if *self.has_topics.borrow() && self.rng.below(50) == 0 => {
                    self.start_instance(at, between)
                }
                None | Some(None) => {}
                Some(Some(Err(error))) if !is_cluster_unreachable(&error) => {
                    return Err(format!("an application instance exited: {error}"));
                }
                Some(Some(_)) => self.kill_instance(at, between),
            }
        }
        // Client connections run as tasks on the runtime, so let them make progress.
        tokio::task::yield_now().await;
        Ok(())
    }

    fn start_instance(&mut self, at: usize, between: &SimNetwork) {
        let options = streams::StreamsOptions {
            state_dir: self.instances[at].state_dir.clone(),
            ..self.options.clone()
        };
        let app =
            App::new(APPLICATION_NAME, count_words, options).expect("the topology should be valid");
        self.handle.replace(Some(app.handle()));
        let main_fn = async |client, mut stop: watch::Receiver<bool>| {
            app.run_on_current_thread(client, async { drop(stop.wait_for(|stop| *stop).await) })
                .await
        };
        self.instances[at].process = Some(SimProcess::start(
            between,
            FIRST_APP_MACHINE_INDEX + at,
            main_fn,
        ));
    }

    /// Kills an instance. Requests that it has already sent may still arrive.
    fn kill_instance(&mut self, at: usize, between: &mut SimNetwork) {
        self.instances[at].process = None;
        between.on_process_exit(FIRST_APP_MACHINE_INDEX + at, false);
    }

    /// Picks a random instance and stops it gracefully, kills it, or replaces it with one on a new machine.
    pub(crate) fn stop_random_instance(&mut self, between: &mut SimNetwork, trace: &mut Trace) {
        let (at, stop_mode) = (
            self.rng.below(INSTANCE_COUNT as u64) as usize,
            self.rng.below(6),
        );
        trace.record("instance exit", [at as i64, stop_mode.cast_signed(), 0, 0]);
        match &self.instances[at].process {
            Some(process) if stop_mode == 0 => drop(process.stop_signal.send_replace(true)),
            _ => self.kill_instance(at, between),
        }
        if stop_mode == 1 {
            self.instances[at] = StreamsInstance::new(&mut self.rng);
        }
    }

    /// Stops producing input and starts verifying the results.
    pub(crate) fn finish_input(&self) {
        self.verifier.stop_signal.send_replace(true);
    }

    pub(crate) fn pending_work(&self) -> Option<String> {
        (!self.is_verified).then(|| "the application has not counted all words".to_owned())
    }
}

/// Returns whether `error` only means that the cluster was unreachable during startup or shutdown. An application
/// instance is allowed to exit with such an error.
fn is_cluster_unreachable(error: &streams::Error) -> bool {
    let streams::Error::Client(error) = error else {
        return false;
    };
    error.is_retriable()
        || matches!(
            error,
            client::Error::Deadline { .. } | client::Error::AdvertisedUnreachable(_)
        )
}
