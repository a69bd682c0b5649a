//! `thalweg kubernetes restart`: replaces the pods whose StatefulSet has a newer template.
//!
//! The chart's StatefulSets leave that to this command, because Kubernetes before 1.37 would stop a healthy pod while
//! one with a lower ordinal is down. The command keeps no state, and names each pod that it removes by its UID, so the
//! chart's Deployment and its hook can run it at the same time.

mod policy;

use super::api::KubernetesApi;
use super::retry::retry;
use clap::Args;
use cli_common::output::{Failure, print_line};
use cli_common::signals::ShutdownSignals;
use policy::{Pod, PodState, Step};
use serde_json::Value;
use std::time::Duration;

/// The container that runs the node.
const NODE_CONTAINER: &str = "thalweg";
/// How often the command looks for a changed template.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// How long `--until-ready` waits for one pod.
const POD_TIMEOUT: Duration = Duration::from_secs(60 * 60);

#[derive(Args)]
pub(crate) struct RestartArgs {
    /// A StatefulSet of the cluster; may be repeated
    #[arg(long = "statefulset", value_name = "NAME", required = true)]
    stateful_sets: Vec<String>,
    /// Exit once every pod is current and ready, instead of waiting for the next change
    #[arg(long)]
    until_ready: bool,
}

enum Progress {
    Removed { pod: String },
    Complete,
}

/// Replaces outdated pods until a signal arrives or, with `--until-ready`, until none is left.
pub(super) async fn run(args: &RestartArgs) -> Result<(), Failure> {
    let api = KubernetesApi::from_pod()?;
    let mut signals = ShutdownSignals::new()?;

    tokio::select! {
        outcome = replace_pods(&api, args) => outcome,
        _ = signals.next() => Err(Failure::msg("stopped by a signal")),
    }
}

async fn replace_pods(api: &KubernetesApi, args: &RestartArgs) -> Result<(), Failure> {
    loop {
        match retry(POD_TIMEOUT, async || {
            advance(api, &args.stateful_sets).await
        })
        .await
        {
            Ok(Progress::Removed { pod }) => print_line(format_args!("replacing pod {pod}"))?,
            Ok(Progress::Complete) if args.until_ready => {
                return print_line("all pods are current and ready");
            }
            Err(failure) if args.until_ready => return Err(failure),
            // `retry` has printed the reason, and prints it again in the next round.
            Ok(Progress::Complete) | Err(_) => tokio::time::sleep(IDLE_INTERVAL).await,
        }
    }
}

/// Takes the next step. The error says what it waits for.
async fn advance(api: &KubernetesApi, stateful_sets: &[String]) -> Result<Progress, Failure> {
    let mut pods = Vec::new();
    for name in stateful_sets {
        pods.extend(read_pods(api, name).await?);
    }

    let removed = match policy::next_step(&pods) {
        Step::Complete => return Ok(Progress::Complete),
        Step::WaitFor(pod) => return Err(Failure::msg(format!("pod {} is not ready", pod.name))),
        Step::Delete { pod, uid } => {
            api.delete_pod(pod, uid).await?;
            pod
        }
        // The disruption budget decides atomically, so a drain of a Kubernetes node cannot stop a second pod.
        Step::Evict { pod, uid } => {
            api.evict_pod(pod, uid).await?;
            pod
        }
    };

    Ok(Progress::Removed {
        pod: removed.to_owned(),
    })
}

/// Returns the pods that a StatefulSet should have, in the order of their ordinals.
async fn read_pods(api: &KubernetesApi, name: &str) -> Result<Vec<Pod>, Failure> {
    let Some(set) = api.get(&api.stateful_set(name)).await? else {
        return Err(Failure::msg(format!("StatefulSet {name} does not exist")));
    };

    let is_observed = set["status"]["observedGeneration"] == set["metadata"]["generation"];
    let Some(revision) = set["status"]["updateRevision"]
        .as_str()
        .filter(|_| is_observed)
    else {
        return Err(Failure::msg(format!(
            "Kubernetes has not seen the change of StatefulSet {name}"
        )));
    };

    // Kubernetes omits a number that is zero.
    let first = set["spec"]["ordinals"]["start"].as_u64().unwrap_or(0);
    let requested = set["spec"]["replicas"].as_u64().unwrap_or(0);
    let existing = set["status"]["replicas"].as_u64().unwrap_or(0);
    if existing > requested {
        return Err(Failure::msg(format!("StatefulSet {name} is removing pods")));
    }

    let mut pods = Vec::new();
    for ordinal in first..first + requested {
        let name = format!("{name}-{ordinal}");
        let path = format!("{}/{name}", api.collection("pods"));
        let object = api.get(&path).await?;

        pods.push(parse_pod(name, object.as_ref(), revision));
    }
    Ok(pods)
}

fn parse_pod(name: String, object: Option<&Value>, revision: &str) -> Pod {
    let Some(object) = object.filter(|object| object["metadata"]["deletionTimestamp"].is_null())
    else {
        // Kubernetes creates the next pod from the current template.
        return Pod {
            name,
            state: PodState::Down,
            outdated_uid: None,
        };
    };

    let is_ready = entries(&object["status"]["conditions"])
        .any(|condition| condition["type"] == "Ready" && condition["status"] == "True");
    let is_running = entries(&object["status"]["containerStatuses"]).any(|container| {
        container["name"] == NODE_CONTAINER && container["state"]["running"].is_object()
    });
    let state = match (is_ready, is_running) {
        (true, _) => PodState::Ready,
        (false, true) => PodState::Running,
        (false, false) => PodState::Down,
    };

    let metadata = &object["metadata"];
    let is_outdated = metadata["labels"]["controller-revision-hash"] != revision;
    let outdated_uid = metadata["uid"]
        .as_str()
        .filter(|_| is_outdated)
        .map(str::to_owned);

    Pod {
        name,
        state,
        outdated_uid,
    }
}

fn entries(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}
