//! Runs a command to completion and converts its outcome to an exit status.

use crate::output::{Failure, OutputFormat, print_error, print_result};
use crate::signals::ShutdownSignals;
use crate::systemd::{READY, notify};
use http_server::RunningService;
use std::fmt::Display;
use std::pin::Pin;
use std::process::ExitCode;
use std::time::Duration;
use supervisor::NodeConnection;
use telemetry::LogFormat;

/// The interval between checks of whether a service, such as the REST proxy, has failed.
const HEALTH_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Runs `job` on a new single-threaded runtime.
pub fn block_on<T>(job: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    // Takes a boxed future so that this function is not generic over the future type. Otherwise the runtime code would
    // be compiled once for each caller's future.
    fn block_on_boxed<T>(
        job: Pin<Box<dyn Future<Output = Result<T, Failure>> + '_>>,
    ) -> Result<T, Failure> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime
            .map_err(|error| Failure::msg(format!("failed to start the async runtime: {error}")))?
            .block_on(job)
    }
    block_on_boxed(Box::pin(job))
}

/// Runs a command that connects to a cluster. `verbose` is the number of `-v` flags, which sets the log level.
pub fn client_command(
    verbose: u8,
    command: impl Future<Output = Result<(), Failure>>,
) -> Result<(), Failure> {
    let level = match verbose {
        0 => "warn",
        1 => "debug",
        _ => "trace",
    };
    telemetry::init_logs(LogFormat::Text, &level.parse().map_err(Failure::msg)?);

    block_on(command)
}

/// Calls `on_ready`, then waits until a shutdown signal arrives. Returns an error if any of the `services` fails first.
pub fn serve_until_shutdown(
    services: &[RunningService],
    on_ready: impl FnOnce() -> Result<(), Failure>,
) -> Result<(), Failure> {
    block_on(async {
        let mut endings = ShutdownSignals::new()?;
        on_ready()?;

        tokio::select! {
            _ = endings.next() => Ok(()),
            failure = watch_services(services, || ()) => Err(failure),
        }
    })
}

/// Like [`serve_until_shutdown`], in a child process of a node. Keeps telling the node that all `services` respond.
pub fn serve_supervised(services: &[RunningService], node: &NodeConnection) -> Result<(), Failure> {
    block_on(async {
        let mut endings = ShutdownSignals::new()?;
        node.report_ready();

        tokio::select! {
            _ = endings.next() => Ok(()),
            failure = watch_services(services, || node.report_ready()) => Err(failure),
        }
    })
}

/// Returns when a service has failed. Calls `on_responsive` whenever all of them have answered a probe.
async fn watch_services(services: &[RunningService], on_responsive: impl Fn()) -> Failure {
    loop {
        tokio::time::sleep(HEALTH_CHECK_INTERVAL).await;

        for service in services {
            service.probe().await;

            if service.has_failed() {
                return Failure::msg(format!(
                    "the service at {} has failed; see the log",
                    service.url()
                ));
            }
        }

        on_responsive();
    }
}

/// Reports to systemd and on standard output that a standalone service is ready at `address`.
pub fn announce_ready(format: OutputFormat, address: impl Display) -> Result<(), Failure> {
    notify(READY);
    print_result(
        format,
        serde_json::json!({"ready": address.to_string()}),
        format_args!("ready {address}"),
    )
}

/// Prints a failure, and returns the exit status for `outcome`.
pub fn exit_code(outcome: Result<(), Failure>) -> ExitCode {
    telemetry::flush_logs();
    match outcome {
        // It is not a failure if the program that reads the output closes it early, as `head` does.
        Ok(()) | Err(Failure::BrokenPipe) => ExitCode::SUCCESS,
        Err(Failure::Message(message)) => {
            print_error(message);
            ExitCode::FAILURE
        }
    }
}
