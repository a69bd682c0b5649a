//! `thalweg kubernetes preflight`: the first hook of every install, upgrade and rollback.
//!
//! It rejects values that would lose data or split the cluster, and then creates the Secrets. It uses only the
//! Kubernetes API, so it also works while the cluster is down.

use super::release::{Release, ReleaseArgs, Settings};
use super::secrets::{self, SecretArgs};
use clap::Args;
use cli_common::output::{Failure, print_line};

#[derive(Args)]
pub(crate) struct PreflightArgs {
    #[command(flatten)]
    release: ReleaseArgs,
    /// The requested settings, in the format of settings.json in the chart's ConfigMap
    #[arg(long, value_name = "JSON")]
    settings: String,
    /// The drain hook does not run after this one
    #[arg(long)]
    skip_drain: bool,
    #[command(flatten)]
    secrets: SecretArgs,
}

/// Whether the drain hook moves the data off the nodes that an upgrade removes.
#[derive(Clone, Copy)]
enum Drain {
    Runs,
    Disabled,
    /// The hook takes a cluster without a recorded ID for one that has never started.
    NoClusterId,
}

/// A change of the values that an installed release cannot make.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum UnsafeChange {
    #[error(
        "cannot change {name} from {installed} to {requested}, because restarted nodes could not connect to the \
         others. Restore the value, or uninstall the release, which keeps the data, and install it again"
    )]
    Fixed {
        name: String,
        installed: String,
        requested: String,
    },
    #[error(
        "cannot remove brokers or controllers with upgrade.precondition=none, because it skips the drain"
    )]
    DrainDisabled,
    #[error(
        "cannot remove brokers or controllers, because the ConfigMap with the cluster ID is missing. Restart a pod, \
         which restores it. If the cluster has never started, uninstall the release"
    )]
    NoClusterId,
}

/// Checks the requested settings, and then creates or renews the Secrets. Changes nothing if the check fails.
pub(super) async fn run(args: &PreflightArgs) -> Result<(), Failure> {
    let requested: Settings = serde_json::from_str(&args.settings)?;
    let release = Release::from_pod(&args.release)?;

    // Reading the ID also checks that the controllers stay on their nodes, even after an uninstall.
    let cluster_id = release.cluster_id().await?;
    let drain = if args.skip_drain {
        Drain::Disabled
    } else if cluster_id.is_none() {
        Drain::NoClusterId
    } else {
        Drain::Runs
    };

    if let Some(installed) = release.installed_settings().await? {
        check_change(&installed, &requested, drain)?;
        secrets::check_exist(&release, &args.secrets).await?;
    }

    secrets::provide(&release, &args.secrets).await?;
    print_line("the values can be applied")
}

fn check_change(
    installed: &Settings,
    requested: &Settings,
    drain: Drain,
) -> Result<(), UnsafeChange> {
    for (name, requested) in &requested.fixed {
        if let Some(installed) = installed.fixed.get(name)
            && installed != requested
        {
            return Err(UnsafeChange::Fixed {
                name: name.clone(),
                installed: installed.clone(),
                requested: requested.clone(),
            });
        }
    }

    let removes_nodes =
        requested.replicas < installed.replicas || requested.controllers < installed.controllers;
    if !removes_nodes {
        return Ok(());
    }

    match drain {
        Drain::Runs => Ok(()),
        Drain::Disabled => Err(UnsafeChange::DrainDisabled),
        Drain::NoClusterId => Err(UnsafeChange::NoClusterId),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(replicas: u32, controllers: u32, subject: &str) -> Settings {
        Settings {
            replicas,
            controllers,
            fixed: [("tls.subject".to_owned(), subject.to_owned())].into(),
        }
    }

    #[test]
    fn nodes_are_removed_only_after_a_drain() {
        let installed = settings(4, 3, "CN=a");

        for smaller in [settings(3, 3, "CN=a"), settings(5, 1, "CN=a")] {
            let check = |drain| check_change(&installed, &smaller, drain);
            assert_eq!(check(Drain::Runs), Ok(()));
            assert_eq!(check(Drain::Disabled), Err(UnsafeChange::DrainDisabled));
            assert_eq!(check(Drain::NoClusterId), Err(UnsafeChange::NoClusterId));
        }

        for other in [settings(4, 3, "CN=a"), settings(5, 5, "CN=a")] {
            assert_eq!(check_change(&installed, &other, Drain::Disabled), Ok(()));
        }
    }

    #[test]
    fn a_fixed_value_cannot_change() {
        let (installed, requested) = (settings(3, 3, "CN=a"), settings(3, 3, "CN=b"));

        let error = check_change(&installed, &requested, Drain::Runs).unwrap_err();

        let expected = "cannot change tls.subject from CN=a to CN=b";
        assert!(error.to_string().starts_with(expected), "{error}");
    }
}
