//! A node's threads: what each one runs and how it stops. `node.rs` starts and joins them in order.

use super::Node;
use super::auto_balancing::{BalancerTask, LoadReporter};
use super::heartbeat::HeartbeatThreadState;
use super::housekeeping::{HousekeepingState, remove_deleted_files};
use super::lifecycle::RegistrationRequests;
use super::on_demand_threads::OnDemandThread;
use super::pending_listeners::PendingListeners;
use super::worker_pools::PoolSchedule;
use crate::node::interval::SHORT_TICK_INTERVAL;
use crate::node::start_error::StartError;
use apis::Broker;
use apis::api::service::NodeService;
use config::keys;
use coordinator_runtime::coordinators::CoordinatorStateMachine;
use coordinator_runtime::lag;
use group_coordinator::GroupShardState;
use network::{ConnectionLoop, ShutdownSignal, ShutdownTrigger};
use node_context::lifecycle_stage;
use partition::flush::sync_group_commit;
use partition::{Scrubber, flush};
use partition_log::PendingLogSync;
use remote_log_runtime as tiers;
use replica_fetcher::FollowerSyncMode;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{oneshot, watch};

/// Interval between housekeeping ticks.
const TICK_INTERVAL: Duration = Duration::from_millis(100);
/// How often an idle scrubber checks for work.
const SCRUBBER_IDLE_INTERVAL: Duration = Duration::from_millis(500);
/// The name of the event loop for controller listeners.
pub(super) const CONTROLLER_LOOP_NAME: &str = "controller-loop";
/// The start of the thread names of the event loops that serve clients.
pub(super) const CLIENT_LOOP_NAME: &str = "loop";
/// How often key and certificate files are checked for changes.
const CREDENTIALS_INTERVAL: Duration = Duration::from_secs(5);
/// How often a certificate that expires soon is logged.
const EXPIRY_WARNING_INTERVAL_MS: i64 = 24 * 60 * 60 * 1_000;

impl Node {
    /// Starts the event loops. Returns the client listeners, which stay closed until the broker is ready.
    ///
    /// Controller listeners get a dedicated event loop, because the loops that serve clients write to the data disks,
    /// and a slow write must not delay heartbeats or votes.
    pub(super) fn start_network(
        &mut self,
        sockets: Vec<network::Listener>,
    ) -> Result<PendingListeners, StartError> {
        let config = Arc::clone(&self.broker.context.config);
        let client_loops = if config.threads == 0 {
            available_cores()
        } else {
            config.threads
        };

        let (trigger, shutdown) = ShutdownTrigger::new();
        self.shutdown_trigger = Some(trigger);

        let sockets = config.listeners.iter().zip(sockets);
        let (for_controllers, for_clients) =
            sockets.partition(|(listener, _)| listener.is_controller);
        let mut controller_listeners =
            self.start_event_loops(CONTROLLER_LOOP_NAME, 1, for_controllers, &shutdown)?;
        controller_listeners.start_accepting()?;

        let mut listeners =
            self.start_event_loops(CLIENT_LOOP_NAME, client_loops, for_clients, &shutdown)?;
        // The quorum's only voter is already unfenced. Other brokers open these from their heartbeat thread.
        if self.broker.context.was_ever_unfenced() {
            listeners.start_accepting()?;
        }
        Ok(listeners)
    }

    /// Starts `count` event loops that share the connections of `sockets`, or none if there is no socket.
    fn start_event_loops(
        &mut self,
        name: &'static str,
        count: usize,
        sockets: Vec<(&config::Listener, network::Listener)>,
        shutdown: &ShutdownSignal,
    ) -> Result<PendingListeners, StartError> {
        let mut pending = PendingListeners::default();
        let mut acceptors = Vec::new();
        let mut shares_by_loop: Vec<Vec<ConnectionLoop>> = (0..count).map(|_| Vec::new()).collect();

        // Each socket is split into one acceptor, and one share of its connections for each loop.
        for (listener, socket) in sockets {
            pending.add(&listener.name, &socket)?;

            let (acceptor, shares) = socket.split(count);
            acceptors.push((acceptor, pending.subscribe_to_accepting()));
            for (loop_shares, share) in shares_by_loop.iter_mut().zip(shares) {
                loop_shares.push(share);
            }
        }

        for (loop_index, shares) in shares_by_loop.into_iter().enumerate() {
            if shares.is_empty() {
                continue;
            }

            // The first loop takes all acceptors.
            let acceptors = std::mem::take(&mut acceptors);
            self.start_event_loop(name, loop_index, shares, acceptors, shutdown.clone())?;
        }

        Ok(pending)
    }

    /// Starts the thread of one event loop, which serves `shares` and accepts the connections of `acceptors`.
    fn start_event_loop(
        &mut self,
        name: &'static str,
        loop_index: usize,
        shares: Vec<ConnectionLoop>,
        acceptors: Vec<(network::Acceptor, watch::Receiver<bool>)>,
        shutdown: ShutdownSignal,
    ) -> Result<(), StartError> {
        let thread_name = format!("{name}-{loop_index}");
        let loop_name = thread_name.clone();
        let body = move |broker: &Arc<Broker>| {
            // Standard error can block, which must not delay heartbeats or votes.
            if name == CONTROLLER_LOOP_NAME {
                telemetry::enable_nonblocking_logging();
            }
            run_event_loop(broker, &loop_name, shares, acceptors, &shutdown);
        };

        let thread = self
            .spawn_critical_thread(thread_name, body)
            .map_err(StartError::Threads)?;
        self.event_loops.push(thread);
        Ok(())
    }

    /// Starts the thread that reloads certificates and OAuth signing keys, and waits until it has tried to load them
    /// once.
    ///
    /// The thread is not joined at shutdown, because it may be blocked on an OAuth provider. Leaving it running is safe
    /// because it does not use any log directory.
    pub(super) fn start_credential_refresh(&mut self) -> std::io::Result<()> {
        let authentication = Arc::clone(&self.broker.authentication);
        if !authentication.has_credentials() {
            return Ok(());
        }

        // Nothing is sent on this channel. Dropping the sender ends the wait below.
        let (first_pass, first_pass_done) = std::sync::mpsc::sync_channel::<()>(0);
        let mut first_pass = Some(first_pass);
        let clock = Arc::clone(&self.broker.context.clock);
        let mut next_warning_at_ms = i64::MIN;

        let body = self.tick_loop(move |_| {
            authentication.reload_changed_credentials();

            let now = clock.wall_time();
            if now.0 >= next_warning_at_ms {
                authentication.warn_of_expiry(now);
                next_warning_at_ms = now.0 + EXPIRY_WARNING_INTERVAL_MS;
            }

            drop(first_pass.take());
            CREDENTIALS_INTERVAL
        });
        spawn_thread("credentials", body)?;

        let _disconnected = first_pass_done.recv();
        Ok(())
    }

    /// Starts two threads for each log directory: a disk sync thread (`Committer`) and the background flush thread
    /// (`Flusher`). Prepares further disk sync threads, which start once commits could run concurrently.
    pub(super) fn start_committers(&mut self) -> std::io::Result<()> {
        let config = &self.broker.context.config;
        let threads_per_dir = config.get(keys::THALWEG_LOG_SYNC_THREADS_PER_DATA_DIR);
        let threads_per_dir = usize::try_from(threads_per_dir).unwrap_or(1);

        for dir_index in 0..self.broker.replica_manager.log_dirs.len() {
            let body = move |broker: &Arc<Broker>| run_committer(broker, dir_index);
            let committer = self.spawn_critical_thread(format!("committer-{dir_index}"), body)?;
            self.committers.push(committer);

            for thread_index in 1..threads_per_dir {
                self.register_committer_thread(dir_index, thread_index);
            }

            let body = move |broker: &Arc<Broker>| run_flusher(broker, dir_index);
            let flusher = self.spawn_critical_thread(format!("flusher-{dir_index}"), body)?;
            self.flushers.push(flusher);
        }

        Ok(())
    }

    /// Prepares a further disk sync thread, which starts once its log directory wants more than `thread_index` threads.
    fn register_committer_thread(&mut self, dir_index: usize, thread_index: usize) {
        let broker = Arc::clone(&self.broker);
        let body = move || {
            let _panic_guard = broker.context.halt.panic_guard("a disk sync thread");
            run_committer(&broker, dir_index);
        };
        let is_needed = move |broker: &Broker| {
            let committer = &broker.replica_manager.log_dirs[dir_index].committer;
            committer.wanted_threads() > thread_index
        };

        let name = format!("committer-{dir_index}-{thread_index}");
        let thread = OnDemandThread::new(name, is_needed, body);
        self.on_demand_committers.push(Arc::new(thread));
    }

    pub(super) fn start_publisher(&mut self) -> std::io::Result<()> {
        let body = |broker: &Arc<Broker>| broker.context.quorum.run_publisher();
        self.publisher_thread = Some(self.spawn_critical_thread("metadata".into(), body)?);
        Ok(())
    }

    pub(super) fn start_quorum(&mut self, is_cluster: bool) -> Result<(), StartError> {
        if is_cluster {
            self.broker.context.quorum.start()?;
        }

        let thread = self.spawn_critical_thread("quorum".into(), |broker| {
            broker.context.quorum.run_event_loop()
        });
        self.cluster.push(thread.map_err(StartError::Threads)?);
        Ok(())
    }

    /// Starts the thread that runs the replica fetchers.
    pub(super) fn start_replicas(&mut self) -> std::io::Result<()> {
        let runtime = self.broker.context.new_event_loop("replicas")?;
        let (stop_sender, stopped) = oneshot::channel::<()>();
        let broker = Arc::clone(&self.broker);
        let cores = available_cores();

        let body = move || {
            tokio::task::LocalSet::new().block_on(&runtime, async move {
                let fetchers = Arc::clone(&broker.replicas).run(
                    Arc::clone(&broker.replica_manager),
                    broker.remote_log_manager.clone(),
                    FollowerSyncMode::FetcherOrCommitters,
                    Some(cores),
                );
                run_until_stopped(fetchers, stopped).await;
            });
        };

        self.cluster.push(spawn_thread("replicas", body)?);
        self.replication_shutdown = Some(stop_sender);
        Ok(())
    }

    /// Starts the two tiered storage threads. One uploads segments and the other serves consumer reads, so neither
    /// blocks the other.
    pub(super) fn start_tiered_storage(&mut self) -> Result<(), StartError> {
        let Some(remote_logs) = self.broker.remote_log_manager.clone() else {
            return Ok(());
        };

        let (bootstrap, security) = self.internal_client_config()?;
        let cluster = tiers::LocalClusterAccess {
            bootstrap,
            security,
            transport: None,
        };
        let broker = Arc::clone(&self.broker);
        let uploader = Arc::clone(&remote_logs);
        self.start_tiering_thread("tier-copies", async move || {
            tiers::start_backups(
                Arc::clone(&broker.context),
                Arc::clone(&uploader),
                cluster.clone(),
            );
            tiers::run(Arc::clone(&broker.replica_manager), uploader, cluster).await
        })?;

        self.start_tiering_thread("tier-reads", async move || {
            remote_logs.serve_reads_on_current_runtime();
            std::future::pending().await
        })
    }

    /// Prepares the thread that samples consumer group lag. The thread starts once `__consumer_offsets` exists. At
    /// shutdown it is asked to exit instead of being canceled, because it must first save the lag history.
    pub(super) fn register_lag_sampler_thread(&mut self) {
        let config = &self.broker.context.config;
        if !config.roles.broker || !config.get(keys::THALWEG_GROUP_LAG_HISTORY) {
            return;
        }

        let coordinators = Arc::clone(&self.broker.coordinators);
        let has_groups = |broker: &Broker| {
            let image = broker.context.quorum.borrow_image();
            image.topics().by_name(GroupShardState::TOPIC).is_some()
        };

        self.register_event_loop_thread("lag", has_groups, async move |stopped| {
            platform::lower_thread_priority();
            lag::run(coordinators, stopped).await;
        });
    }

    /// Prepares the two threads of cluster mirroring, which start once the cluster has a mirror.
    pub(super) fn register_mirror_threads(&mut self) {
        self.register_mirror_fetch_thread();
        self.register_mirror_coordinator_thread();
    }

    fn register_mirror_fetch_thread(&mut self) {
        let is_needed = |broker: &Broker| broker.mirrors.is_needed();

        let broker = Arc::clone(&self.broker);
        self.register_event_loop_thread("mirror-fetch", is_needed, async move |stopped| {
            let _panic_guard = broker.context.halt.panic_guard("the mirror fetchers");
            run_until_stopped(Arc::clone(&broker.mirrors).run_leaders(), stopped).await;
        });
    }

    fn register_mirror_coordinator_thread(&mut self) {
        let is_needed = |broker: &Broker| broker.mirrors.is_needed();

        let broker = Arc::clone(&self.broker);
        let bootstrap = self
            .service_host()
            .listener_address(&broker.context.inter_broker_listener);
        broker.mirrors.set_local_address(bootstrap.clone());

        self.register_event_loop_thread("mirror-sync", is_needed, async move |stopped| {
            let _panic_guard = broker.context.halt.panic_guard("the mirror coordinator");

            let security = match broker.authentication.internal_client_security() {
                Ok(security) => security,
                Err(error) => {
                    tracing::error!(%error, "the mirror coordinator cannot connect to the inter-broker listener");
                    return;
                }
            };

            let coordinator = Arc::clone(&broker.mirrors).run_coordinator(bootstrap, security);
            run_until_stopped(coordinator, stopped).await;
        });
    }

    /// Prepares a thread with an event loop, which starts once `is_needed`. `work` receives the shutdown signal.
    ///
    /// The loop's runtime is built by the check that starts the thread, and is handed over through a channel.
    fn register_event_loop_thread(
        &mut self,
        name: &'static str,
        is_needed: fn(&Broker) -> bool,
        work: impl AsyncFnOnce(oneshot::Receiver<()>) + Send + 'static,
    ) {
        let (stop_sender, stopped) = oneshot::channel::<()>();
        let (runtime_sender, runtime_receiver) = std::sync::mpsc::sync_channel(1);
        let body = move || {
            let runtime: tokio::runtime::Runtime = runtime_receiver
                .recv()
                .expect("the runtime is built before the thread starts");
            tokio::task::LocalSet::new().block_on(&runtime, work(stopped));
        };

        // Building a runtime fails while the process has no free file descriptor, so retry it on each tick.
        let can_start = move |broker: &Broker| {
            if !is_needed(broker) {
                return false;
            }

            let built = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            match built {
                Ok(runtime) => runtime_sender.try_send(runtime).is_ok(),
                Err(error) => {
                    tracing::warn!(thread = name, %error, "failed to start a thread; retrying");
                    false
                }
            }
        };

        let thread = OnDemandThread::new(name.into(), can_start, body);
        self.on_demand_event_loops
            .push((stop_sender, Arc::new(thread)));
    }

    /// Runs `work` on a dedicated thread until the node stops.
    fn start_tiering_thread(
        &mut self,
        name: &str,
        work: impl AsyncFnOnce() + Send + 'static,
    ) -> Result<(), StartError> {
        // File I/O, compression and encryption run on additional threads. Lower the priority of those threads too.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .thread_name(format!("{name}-io"))
            .on_thread_start(platform::lower_thread_priority)
            .build()
            .map_err(StartError::Threads)?;

        let (stop_sender, stopped) = oneshot::channel::<()>();
        let context = Arc::clone(&self.broker.context);
        let body = move || {
            let _watch = context.halt.watch_thread();
            platform::lower_thread_priority();
            let tasks = tokio::task::LocalSet::new();
            tasks.block_on(&runtime, async move {
                run_until_stopped(work(), stopped).await;
            });
        };

        let thread = spawn_thread(name, body).map_err(StartError::Threads)?;
        self.tiering_threads.push((stop_sender, thread));
        Ok(())
    }

    /// Starts the housekeeping thread, which also starts the on-demand threads when they are needed.
    pub(super) fn start_housekeeping(&mut self) -> std::io::Result<()> {
        let broker = Arc::clone(&self.broker);
        let mut housekeeping = HousekeepingState::new(Arc::clone(&broker));
        let mut pools = PoolSchedule::default();
        let short_tick = self.short_tick_interval();

        let committers = self.on_demand_committers.clone();
        let mut on_demand_threads = self.on_demand_threads.clone();
        for (_, thread) in &self.on_demand_event_loops {
            on_demand_threads.push(Arc::clone(thread));
        }

        let body = self.tick_loop(move |_| {
            let _panic_guard = broker.context.halt.panic_guard("housekeeping");

            // Start these first, because the tick may wait for the disk.
            for thread in &committers {
                thread.start_if_needed(&broker);
            }

            let clock = &broker.context.clock;
            let open_logins = &broker.authentication.open_logins;
            open_logins.review(clock.monotonic(), clock.wall_time());
            housekeeping.tick(clock.monotonic(), clock.wall_time());

            for thread in &on_demand_threads {
                thread.start_if_needed(&broker);
            }
            pools.tick(&broker);

            if broker.context.is_ready() {
                TICK_INTERVAL
            } else {
                short_tick
            }
        });
        self.housekeeping_threads
            .push(spawn_thread("housekeeping", body)?);

        self.start_log_dir_mover()
    }

    /// Returns the tick interval of a node that waits for the controller: [`SHORT_TICK_INTERVAL`], or the heartbeat
    /// interval if that is shorter.
    fn short_tick_interval(&self) -> Duration {
        let config = &self.broker.context.config;
        let heartbeat_ms = config.get(keys::BROKER_HEARTBEAT_INTERVAL_MS).max(1);
        SHORT_TICK_INTERVAL.min(Duration::from_millis(heartbeat_ms.unsigned_abs()))
    }

    /// Starts the heartbeat thread.
    pub(super) fn start_heartbeat(
        &mut self,
        registration: RegistrationRequests,
        listeners: PendingListeners,
    ) -> std::io::Result<()> {
        let broker = Arc::clone(&self.broker);
        let mut heartbeat = HeartbeatThreadState::new(Arc::clone(&broker), registration, listeners);
        let short_tick = self.short_tick_interval();

        let body = self.tick_loop(move |_| {
            let _panic_guard = broker.context.halt.panic_guard("the heartbeat thread");
            // Standard error can block, which must not delay heartbeats.
            telemetry::enable_nonblocking_logging();

            heartbeat.tick(broker.context.clock.monotonic());

            if broker.context.lifecycle_stage.load(Ordering::Acquire) == lifecycle_stage::SERVING {
                TICK_INTERVAL
            } else {
                short_tick
            }
        });

        self.housekeeping_threads
            .push(spawn_thread("heartbeat", body)?);
        Ok(())
    }

    /// Prepares on-demand threads for slow work: deleting many thousands of directories and verifying logs. This work
    /// must not delay housekeeping, which checks the ISRs.
    pub(super) fn register_on_demand_threads(&mut self) {
        self.register_deletion_thread();
        self.register_scrubber_thread();
        self.register_balancing_threads();
    }

    /// Prepares a thread that runs `body` once `is_needed` returns true.
    fn register_thread(
        &mut self,
        name: &str,
        is_needed: impl FnMut(&Broker) -> bool + Send + 'static,
        body: impl FnOnce() + Send + 'static,
    ) {
        let thread = OnDemandThread::new(name.into(), is_needed, body);
        self.on_demand_threads.push(Arc::new(thread));
    }

    /// Prepares the thread that removes the files of deleted segments and topics.
    fn register_deletion_thread(&mut self) {
        let broker = Arc::clone(&self.broker);
        let body = self.tick_loop(move |should_continue| {
            let _panic_guard = broker.context.halt.panic_guard("the file deletion thread");
            remove_deleted_files(&broker, should_continue);
            TICK_INTERVAL
        });

        let has_deletions = |broker: &Broker| {
            let log_dirs = &broker.replica_manager.log_dirs;
            log_dirs.iter().any(|handle| !handle.deletions.is_empty())
        };
        self.register_thread("deletions", has_deletions, body);
    }

    /// Prepares the two threads of automatic balancing.
    fn register_balancing_threads(&mut self) {
        let broker = Arc::clone(&self.broker);
        let mut reporter = LoadReporter::default();
        let body = self.tick_loop(move |_| {
            let _panic_guard = broker.context.halt.panic_guard("the load report thread");
            reporter.tick(&broker)
        });
        self.register_thread("load-reports", LoadReporter::is_needed, body);

        let broker = Arc::clone(&self.broker);
        let mut task = BalancerTask::default();
        let body = self.tick_loop(move |_| {
            let _panic_guard = broker.context.halt.panic_guard("the balancer");
            task.tick(&broker)
        });
        self.register_thread("balancer", BalancerTask::is_needed, body);
    }

    /// Prepares the thread that verifies the checksums of the logs.
    fn register_scrubber_thread(&mut self) {
        let broker = Arc::clone(&self.broker);
        let mut scrubber = Scrubber::new(&broker.replica_manager);
        // The thread body owns `scrubber`, so a second instance decides when the thread starts.
        let schedule = Scrubber::new(&broker.replica_manager);

        let mut is_first_tick = true;
        let body = self.tick_loop(move |_| {
            let _panic_guard = broker.context.halt.panic_guard("the scrubber");
            if is_first_tick {
                is_first_tick = false;
                platform::lower_thread_priority();
            }

            scrubber
                .step(&broker.replica_manager)
                .unwrap_or(SCRUBBER_IDLE_INTERVAL)
        });

        let is_needed = move |broker: &Broker| schedule.is_needed(&broker.replica_manager);
        self.register_thread("scrubber", is_needed, body);
    }

    /// Starts the thread that moves replicas between log directories, if there are several.
    fn start_log_dir_mover(&mut self) -> std::io::Result<()> {
        if self.broker.context.config.log_dirs.len() < 2 {
            return Ok(());
        }

        let broker = Arc::clone(&self.broker);
        let body = self.tick_loop(move |_| {
            let manager = &broker.replica_manager;
            let has_worked = manager.partitions.run_move_step(manager);
            if has_worked {
                Duration::ZERO
            } else {
                partition::IDLE_SLEEP
            }
        });

        self.housekeeping_threads
            .push(spawn_thread("log-dir-moves", body)?);
        Ok(())
    }

    /// Returns a thread body that calls `work` repeatedly until the node stops. `work` receives a function that reports
    /// whether the node is still running, and returns the delay until the next call.
    fn tick_loop<W>(&self, mut work: W) -> impl FnOnce() + Send + use<W>
    where
        W: FnMut(&dyn Fn() -> bool) -> Duration + Send + 'static,
    {
        let stop_signal = Arc::clone(&self.stop_signal);
        let context = Arc::clone(&self.broker.context);

        move || {
            let _watch = context.halt.watch_thread();
            let should_continue = || !stop_signal.is_stopping();
            while should_continue() {
                let pause = work(&should_continue);
                stop_signal.sleep(pause);
            }
        }
    }

    pub(super) fn start_coordinators(&mut self) -> std::io::Result<()> {
        let body = |broker: &Arc<Broker>| {
            let coordinators = &broker.coordinators;
            let clock = broker.context.clock.as_ref();
            coordinators.waker.run(clock, || coordinators.run_once());
        };

        self.coordinators = Some(self.spawn_critical_thread("coordinators".into(), body)?);
        Ok(())
    }

    /// Starts a thread whose panic halts the node.
    fn spawn_critical_thread(
        &self,
        name: String,
        body: impl FnOnce(&Arc<Broker>) + Send + 'static,
    ) -> std::io::Result<JoinHandle<()>> {
        let broker = Arc::clone(&self.broker);
        let part = format!("thread {name}");

        std::thread::Builder::new().name(name).spawn(move || {
            let _panic_guard = broker.context.halt.panic_guard(&part);
            body(&broker);
        })
    }
}

fn spawn_thread(
    name: &str,
    body: impl FnOnce() + Send + 'static,
) -> std::io::Result<JoinHandle<()>> {
    std::thread::Builder::new().name(name.into()).spawn(body)
}

fn available_cores() -> usize {
    std::thread::available_parallelism().map_or(1, usize::from)
}

/// Runs `work` until it completes, or until the sender of `stopped` is dropped.
async fn run_until_stopped(work: impl Future<Output = ()>, stopped: oneshot::Receiver<()>) {
    tokio::select! {
        () = work => {}
        _ = stopped => {}
    }
}

/// Runs the background flush thread of a log directory.
fn run_flusher(broker: &Broker, dir_index: usize) {
    let manager = &broker.replica_manager;
    let flusher = &manager.log_dirs[dir_index].flusher;
    flusher.run(|tasks| flush::run_flush(manager, dir_index, tasks));
}

/// Runs one of the disk sync threads of a log directory.
fn run_committer(broker: &Broker, dir_index: usize) {
    let handle = &broker.replica_manager.log_dirs[dir_index];
    let sync = |tickets: &[PendingLogSync]| {
        sync_group_commit(
            handle,
            &broker.context.metrics,
            broker.context.clock.as_ref(),
            tickets,
        )
    };

    handle
        .committer
        .run(&sync, &|error| handle.set_offline(error));
}

/// Runs one event loop. Each acceptor is paired with a `watch` receiver, and starts accepting connections when the
/// watched value becomes `true`.
fn run_event_loop(
    broker: &Arc<Broker>,
    name: &str,
    shares: Vec<ConnectionLoop>,
    acceptors: Vec<(network::Acceptor, watch::Receiver<bool>)>,
    shutdown: &ShutdownSignal,
) {
    let halt = &broker.context.halt;
    let runtime = match broker.context.new_event_loop(name) {
        Ok(runtime) => runtime,
        Err(error) => {
            halt.set(format!("failed to create an event loop: {error}"));
            return;
        }
    };

    let tasks = tokio::task::LocalSet::new();
    let service = Rc::new(NodeService::new(Arc::clone(broker)));
    let mut serving_tasks = Vec::new();
    for share in shares {
        let serve = share.run(Rc::clone(&service), shutdown.clone());
        serving_tasks.push(tasks.spawn_local(serve));
    }
    for (acceptor, accepting) in acceptors {
        tasks.spawn_local(accept_once_open(acceptor, accepting, shutdown.clone()));
    }

    tasks.block_on(&runtime, async {
        for task in serving_tasks {
            if let Err(error) = task.await {
                halt.set(format!(
                    "an event loop stopped serving one of the listeners: {error}"
                ));
            }
        }
    });
}

/// Waits until `accepting` becomes `true`, and then accepts connections until shutdown.
async fn accept_once_open(
    acceptor: network::Acceptor,
    mut accepting: watch::Receiver<bool>,
    shutdown: ShutdownSignal,
) {
    let is_open = accepting.wait_for(|accepting| *accepting).await.is_ok();
    if !is_open {
        return;
    }

    if let Err(error) = acceptor.run(shutdown).await {
        tracing::error!(%error, "a listener stopped accepting connections");
    }
}
