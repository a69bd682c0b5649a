//! `thalweg kubernetes`: the init container, hooks and restarts of the Helm chart in `packaging/helm/thalweg`. They
//! are commands because the image has no shell. They are hidden because only the chart runs them.

mod api;
mod preflight;
mod prepare;
mod release;
mod resize;
mod restart;
mod retry;
mod secrets;

use clap::Subcommand;
use cli_common::output::Failure;
use cli_common::runtime::client_command;

#[derive(Subcommand)]
pub(crate) enum KubernetesCommand {
    /// Look up the pod's rack and the cluster ID, and format an empty volume
    Prepare(prepare::PrepareArgs),
    /// Before an install or upgrade: reject unsafe changes, and create or renew the Secrets
    Preflight(preflight::PreflightArgs),
    /// Before an upgrade: move replicas and voters off the nodes that it removes
    Drain(resize::DrainArgs),
    /// Replace the pods whose template has changed, without stopping one while another is down
    Restart(restart::RestartArgs),
    /// After an install or upgrade: wait for the nodes, unregister removed ones, and set the password and minimum ISR
    Finish(resize::FinishArgs),
}

pub(crate) fn run(command: &KubernetesCommand) -> Result<(), Failure> {
    match command {
        KubernetesCommand::Prepare(args) => client_command(0, prepare::run(args)),
        KubernetesCommand::Preflight(args) => client_command(0, preflight::run(args)),
        KubernetesCommand::Drain(args) => {
            client_command(args.size.connection.verbose, resize::drain(args))
        }
        KubernetesCommand::Restart(args) => client_command(0, restart::run(args)),
        KubernetesCommand::Finish(args) => {
            client_command(args.size.connection.verbose, resize::finish(args))
        }
    }
}
