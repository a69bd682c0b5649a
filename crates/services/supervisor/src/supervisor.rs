//! The supervisor that runs in the parent node. It uses one thread for each child process, which moves through these
//! states:
//!
//! | state | event | next state |
//! |---|---|---|
//! | starting | the child reports that it is ready | up |
//! | starting, up | the child exits, or breaks the protocol and is killed | backing off |
//! | up | the child stops repeating that it is ready, and is killed | backing off |
//! | starting, up | its [`LaunchConfig`] changes, so it gets SIGTERM | backing off |
//! | backing off | the back-off ends | starting |
//! | any | the [`Supervisor`] is dropped: SIGTERM, then SIGKILL after [`STOP_TIMEOUT`] | stopped |

use crate::limits::OUT_OF_MEMORY_STATUS;
use crate::protocol::{
    EncodedFiles, HelloMessage, LaunchConfig, MAX_NODE_CALL_BYTES, NodeApi, NodeCall, PortSpec,
    RELEASE_VERSION, StoredCredential, fingerprint, send,
};
use auth::ScramHash;
use http_server::Listener;
use parking_lot::{Condvar, Mutex};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, sendmsg};
use rustix::process::{Pid, Signal, kill_process};
use schema_registry::ServicePort;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, IoSlice, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use telemetry::ServiceStatus;

/// The backoff before the first restart. It doubles with each further failure.
const MIN_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum backoff. After a child has run this long, the backoff resets to [`MIN_BACKOFF`].
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// How long a child may take to exit after SIGTERM. Running SQL queries use this time to commit.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How often the configuration is checked for changes.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The number of polls after which a child that has not repeated [`NodeCall::Ready`] is killed. Counting polls instead
/// of time spares the child if the whole machine has been suspended.
const MAX_SILENT_POLLS: u32 = if cfg!(test) { 1 } else { 45 };

/// A child process to run.
pub struct ProcessSpec {
    /// The process name in logs and metrics.
    pub name: &'static str,
    /// The executable, which must call [`crate::SupervisedProcess::attach_to_parent`].
    pub program: PathBuf,
    /// The command-line arguments.
    pub args: Vec<OsString>,
    /// The ports that the process serves.
    pub listeners: Vec<(ServicePort, Listener)>,
    /// Returns the current configuration of the process.
    pub launch_config: Box<dyn Fn() -> LaunchConfig + Send>,
    /// Handles calls from the process. `None` denies every authorization request.
    pub node: Option<Arc<dyn NodeApi>>,
}

/// Keeps a child process running, and restarts it if it exits. Dropping the supervisor stops the child.
pub struct Supervisor {
    shared: Arc<SupervisorShared>,
    thread: Option<JoinHandle<()>>,
}

struct SupervisorShared {
    name: &'static str,
    state: Mutex<ChildProcessState>,
    state_changed: Condvar,
}

#[derive(Default)]
struct ChildProcessState {
    /// The child process. The handle is kept until the process is reaped, so that a signal is never sent to a PID that
    /// another process has reused.
    child: Option<Child>,
    is_up: bool,
    is_stopping: bool,
    restart_count: u64,
    last_failure: Option<String>,
    /// The number of failed logins at each port, over all restarts.
    failed_logins: BTreeMap<ServicePort, u64>,
}

impl ChildProcessState {
    fn signal(&self, signal: Signal) {
        if let Some(child) = &self.child
            && let Err(error) = kill_process(Pid::from_child(child), signal)
        {
            tracing::warn!(%error, "failed to signal a service process");
        }
    }
}

impl Supervisor {
    /// Starts the process in the background. A failure to start it counts as an exit, and is retried.
    ///
    /// # Errors
    /// Fails if the supervising thread cannot be spawned.
    pub fn start(spec: ProcessSpec) -> io::Result<Supervisor> {
        let state = ChildProcessState {
            failed_logins: spec.listeners.iter().map(|(port, _)| (*port, 0)).collect(),
            ..ChildProcessState::default()
        };
        let shared = Arc::new(SupervisorShared {
            name: spec.name,
            state: Mutex::new(state),
            state_changed: Condvar::new(),
        });

        let thread_shared = Arc::clone(&shared);
        let thread = std::thread::Builder::new()
            .name("supervisor".to_owned())
            .spawn(move || thread_shared.supervise(&spec))?;

        Ok(Supervisor {
            shared,
            thread: Some(thread),
        })
    }

    /// Returns a function that reports the current status of the process.
    pub fn status_reporter(&self) -> Box<dyn Fn() -> ServiceStatus + Send + Sync> {
        let shared = Arc::clone(&self.shared);
        Box::new(move || shared.status())
    }
}

impl Drop for Supervisor {
    /// Stops the child with SIGTERM, or with SIGKILL after `STOP_TIMEOUT`, and joins the supervising thread.
    fn drop(&mut self) {
        let SupervisorShared {
            name,
            state,
            state_changed,
        } = &*self.shared;

        let mut state = state.lock();
        state.is_stopping = true;
        state.signal(Signal::TERM);
        state_changed.notify_all();

        let wait =
            state_changed.wait_while_for(&mut state, |state| state.child.is_some(), STOP_TIMEOUT);
        if wait.timed_out() {
            tracing::warn!(
                service = name,
                "the service process did not stop in time; killing it"
            );
            state.signal(Signal::KILL);
        }
        drop(state);

        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!(service = name, "the supervisor panicked");
        }
    }
}

impl SupervisorShared {
    fn status(&self) -> ServiceStatus {
        let state = self.state.lock();
        let pid = state.child.as_ref().map(Child::id);
        let memory_bytes = match pid {
            Some(pid) => platform::anonymous_memory_bytes(platform::Process::Id(pid)).unwrap_or(0),
            None => 0,
        };
        let failed_logins = state
            .failed_logins
            .iter()
            .map(|(port, count)| (port.name(), *count));

        ServiceStatus {
            name: self.name,
            pid,
            is_up: state.is_up,
            restarts: state.restart_count,
            memory_bytes,
            last_failure: state.last_failure.clone(),
            failed_logins: failed_logins.collect(),
        }
    }

    /// Runs the child again and again, with a backoff between runs, until the supervisor is stopped.
    #[expect(
        clippy::disallowed_methods,
        reason = "child processes run in real time, and never in the simulator"
    )]
    fn supervise(&self, spec: &ProcessSpec) {
        let mut backoff = MIN_BACKOFF;

        loop {
            let started = Instant::now();
            let served = self.run_child(spec);
            let reason = self.reap(served);
            if started.elapsed() >= MAX_BACKOFF {
                backoff = MIN_BACKOFF;
            }

            let mut state = self.state.lock();
            if state.is_stopping {
                return;
            }
            state.last_failure = Some(reason.clone());
            parking_lot::MutexGuard::unlocked(&mut state, || {
                tracing::warn!(
                    service = self.name,
                    reason,
                    ?backoff,
                    "service process exited; restarting it"
                );
            });

            self.state_changed
                .wait_while_for(&mut state, |state| !state.is_stopping, backoff);
            state.restart_count += 1;
            backoff = MAX_BACKOFF.min(2 * backoff);
        }
    }

    /// Spawns the child, and handles its calls until it closes the socket.
    fn run_child(&self, spec: &ProcessSpec) -> io::Result<()> {
        let (socket, childs_socket) = UnixStream::pair()?;
        // The read timeout lets `handle_calls` run its periodic checks while the child is silent.
        socket.set_read_timeout(Some(POLL_INTERVAL))?;
        socket.set_write_timeout(Some(STOP_TIMEOUT))?;

        let mut command = Command::new(&spec.program);
        command
            .args(&spec.args)
            .stdin(OwnedFd::from(childs_socket))
            .stdout(Stdio::null());
        // Put the child in its own process group and hide systemd's notification socket, so that Ctrl-C and systemd
        // affect only the node. The node must stop its children itself, while it can still serve their requests.
        command.process_group(0).env_remove("NOTIFY_SOCKET");

        // Check and spawn under one lock, so that a shutdown either prevents the child or can signal it.
        {
            let mut state = self.state.lock();
            if state.is_stopping {
                return Ok(());
            }
            state.child = Some(command.spawn()?);
        }

        // Drop `command` to close this process's copy of the child's end of the socket. Otherwise the node would not
        // see end-of-file when the child exits.
        drop(command);

        let launch = (spec.launch_config)();
        send_hello(&socket, launch.clone(), &spec.listeners)?;
        self.handle_calls(&socket, spec, &launch)
    }

    /// Responds to the child's calls until it closes the socket. Returns an error if the child must be killed. Between
    /// calls, checks that the child is responsive and that `launch` is still its current configuration.
    #[expect(
        clippy::disallowed_methods,
        reason = "child processes run in real time, and never in the simulator"
    )]
    fn handle_calls(
        &self,
        socket: &UnixStream,
        spec: &ProcessSpec,
        launch: &LaunchConfig,
    ) -> io::Result<()> {
        let mut reader = BufReader::new(socket);
        let mut line = Vec::new();
        let mut polled = Instant::now();
        let mut stop_deadline = None;
        let mut heartbeat = Heartbeat::Starting;

        loop {
            match read_call(&mut reader, &mut line)? {
                ChildInput::Call(call) => {
                    // The child repeats `Ready` as a heartbeat.
                    if matches!(call, NodeCall::Ready) {
                        heartbeat = Heartbeat::Ready { silent_polls: 0 };
                    }
                    self.respond(socket, spec.node.as_deref(), call)?;
                }
                ChildInput::Silent => {}
                ChildInput::Closed => return Ok(()),
            }

            if polled.elapsed() < POLL_INTERVAL {
                continue;
            }
            polled = Instant::now();

            heartbeat.count_poll()?;

            if let Some(deadline) = stop_deadline {
                if polled >= deadline {
                    return Err(io::Error::other("the service process did not stop in time"));
                }
            } else if (spec.launch_config)() != *launch {
                tracing::info!(
                    service = self.name,
                    "security settings changed; restarting the service process"
                );
                self.state.lock().signal(Signal::TERM);
                stop_deadline = Some(polled + STOP_TIMEOUT);
            }
        }
    }

    /// Executes one call of the child, and sends the response. Without a `node`, all authorization is denied.
    fn respond(
        &self,
        socket: &UnixStream,
        node: Option<&dyn NodeApi>,
        call: NodeCall,
    ) -> io::Result<()> {
        match call {
            NodeCall::Ready => {
                self.state.lock().is_up = true;
                send(socket, &())
            }
            NodeCall::Authorize { api, action } => {
                let is_allowed = match (node, action.as_action()) {
                    (Some(node), Some(action)) => node.authorize(api.as_deref(), &action),
                    _ => false,
                };
                send(socket, &is_allowed)
            }
            NodeCall::Audit {
                api,
                action,
                is_allowed,
                reason,
            } => {
                if let Some(node) = node
                    && let Some(action) = action.as_action()
                {
                    node.audit(&api, &action, is_allowed, &reason);
                }
                send(socket, &())
            }
            NodeCall::TlsFiles { known } => send(socket, &changed_tls_files(node, known)),
            NodeCall::FailedLogin(login) => {
                self.count_failed_login(login.port);

                if let Some(node) = node {
                    node.audit_failed_login(&login);
                }
                send(socket, &())
            }
            NodeCall::ScramCredential { is_sha512, user } => {
                let hash = if is_sha512 {
                    ScramHash::Sha512
                } else {
                    ScramHash::Sha256
                };
                let credential = node.and_then(|node| node.scram_credential(hash, &user));
                send(socket, &credential.map(StoredCredential::from))
            }
        }
    }

    fn count_failed_login(&self, port: ServicePort) {
        let mut state = self.state.lock();
        *state.failed_logins.entry(port).or_default() += 1;
    }

    /// Waits for the child to exit and returns the reason. A child that has closed its socket is already exiting, so
    /// sending it SIGKILL does not change the exit status that is reported.
    fn reap(&self, served: io::Result<()>) -> String {
        let child = {
            let mut state = self.state.lock();
            state.signal(Signal::KILL);
            state.is_up = false;
            state.child.take()
        };
        let status = child.map(|mut child| child.wait());
        self.state_changed.notify_all();

        // A disconnect only shows that the child has exited. Its exit status gives the reason.
        let is_disconnect = |kind| {
            matches!(
                kind,
                io::ErrorKind::BrokenPipe | io::ErrorKind::ConnectionReset
            )
        };
        match (served, status) {
            (Err(error), _) if !is_disconnect(error.kind()) => error.to_string(),
            (_, Some(Ok(status))) if status.code() == Some(OUT_OF_MEMORY_STATUS) => {
                "memory limit exceeded".to_owned()
            }
            (_, Some(Ok(status))) => status.to_string(),
            (_, Some(Err(error))) => error.to_string(),
            (_, None) => "not started".to_owned(),
        }
    }
}

/// Tracks whether the child still repeats that it is ready.
enum Heartbeat {
    /// A child may take long to start, so its silence does not count yet.
    Starting,
    Ready {
        silent_polls: u32,
    },
}

impl Heartbeat {
    /// Counts one poll interval. Fails if the child has been silent for more than [`MAX_SILENT_POLLS`] of them.
    fn count_poll(&mut self) -> io::Result<()> {
        if let Heartbeat::Ready { silent_polls } = self {
            *silent_polls += 1;
            if *silent_polls > MAX_SILENT_POLLS {
                return Err(io::Error::other("stopped responding"));
            }
        }
        Ok(())
    }
}

/// The result of waiting for a call of the child.
enum ChildInput {
    Call(NodeCall),
    /// The socket's read timeout has passed without a complete call.
    Silent,
    /// The child has closed its socket.
    Closed,
}

/// Reads one call, which is a line of JSON. `line` keeps the start of an incomplete call for the next attempt.
fn read_call(reader: &mut impl BufRead, line: &mut Vec<u8>) -> io::Result<ChildInput> {
    let bytes_left = (MAX_NODE_CALL_BYTES - line.len()) as u64;
    match reader.take(bytes_left).read_until(b'\n', line) {
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(ChildInput::Silent),
        Err(error) => return Err(error),
    }

    if line.ends_with(b"\n") {
        let call = serde_json::from_slice(line)?;
        line.clear();
        return Ok(ChildInput::Call(call));
    }
    if line.len() == MAX_NODE_CALL_BYTES {
        return Err(io::Error::other(
            "a message from the service process is too large",
        ));
    }
    Ok(ChildInput::Closed)
}

/// Returns the node's TLS files, unless they still have the fingerprint that the child knows.
fn changed_tls_files(node: Option<&dyn NodeApi>, known_fingerprint: u64) -> Option<EncodedFiles> {
    let files = node.map(NodeApi::tls_files).unwrap_or_default();
    if fingerprint(&files) == known_fingerprint {
        return None;
    }

    let encoded = files
        .iter()
        .map(|(path, contents)| (path.to_owned(), contents.to_vec()));
    Some(encoded.collect())
}

/// Passes the listening sockets to the child, and then sends its configuration.
fn send_hello(
    socket: &UnixStream,
    launch: LaunchConfig,
    listeners: &[(ServicePort, Listener)],
) -> io::Result<()> {
    let sockets: Vec<_> = listeners
        .iter()
        .map(|(_, listener)| listener.as_fd())
        .collect();
    let message = SendAncillaryMessage::ScmRights(&sockets);
    let mut space = vec![MaybeUninit::uninit(); message.size()];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(message);

    // A stream socket passes file descriptors only together with at least one byte of data.
    sendmsg(
        socket,
        &[IoSlice::new(&[0])],
        &mut control,
        platform::SEND_NO_SIGNAL,
    )?;

    let ports = listeners.iter().map(|(port, listener)| PortSpec {
        port: *port,
        is_secure: listener.is_secure(),
    });
    let hello = HelloMessage {
        version: RELEASE_VERSION.to_owned(),
        launch,
        ports: ports.collect(),
    };
    send(socket, &hello)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn child_that_stops_responding_is_killed() {
        let spec = ProcessSpec {
            name: "frozen",
            program: "sh".into(),
            args: vec!["-c".into(), r#"echo '"Ready"' >&0; exec sleep 30"#.into()],
            listeners: Vec::new(),
            launch_config: Box::new(|| LaunchConfig {
                access: crate::ClusterAccess::default(),
                settings: BTreeMap::new(),
                memory_bytes_max: 0,
                connections_per_address: 0,
                is_audited: false,
                salt_seed: String::new(),
            }),
            node: None,
        };
        let supervisor = SupervisorShared {
            name: spec.name,
            state: Mutex::default(),
            state_changed: Condvar::new(),
        };

        let served = supervisor.run_child(&spec);
        assert!(supervisor.state.lock().is_up);

        assert_eq!(supervisor.reap(served), "stopped responding");
        assert!(!supervisor.state.lock().is_up);
    }
}
