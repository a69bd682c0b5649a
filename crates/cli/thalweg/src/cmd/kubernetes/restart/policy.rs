//! Chooses the next pod of a rolling restart.
//!
//! A pod whose node runs is stopped only while every other pod is ready. A pod whose node does not run is replaced at
//! any time, because that stops nothing, and the new template may repair it.

/// A pod that the cluster should have.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Pod {
    pub(super) name: String,
    pub(super) state: PodState,
    /// The pod's UID, if it must be replaced.
    pub(super) outdated_uid: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PodState {
    /// The node is in all its ISRs and, if it is a controller, in the quorum.
    Ready,
    /// The node runs, but is not ready. It may lack only the other nodes, and have the last copy of some records.
    Running,
    /// The pod is absent, stopping or pending, or its node has exited.
    Down,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step<'a> {
    /// Remove a pod whose node does not run.
    Delete {
        pod: &'a str,
        uid: &'a str,
    },
    /// Stop a running node.
    Evict {
        pod: &'a str,
        uid: &'a str,
    },
    WaitFor(&'a Pod),
    /// Every pod is current and ready.
    Complete,
}

/// Returns what to do with `pods`, which are restarted from the last to the first.
pub(super) fn next_step(pods: &[Pod]) -> Step<'_> {
    let unready: Vec<&Pod> = pods
        .iter()
        .filter(|pod| pod.state != PodState::Ready)
        .collect();

    for pod in pods.iter().rev() {
        let Some(uid) = &pod.outdated_uid else {
            continue;
        };

        let others_are_ready = unready.iter().all(|other| other.name == pod.name);
        match pod.state {
            PodState::Down => {
                return Step::Delete {
                    pod: &pod.name,
                    uid,
                };
            }
            PodState::Ready | PodState::Running if others_are_ready => {
                return Step::Evict {
                    pod: &pod.name,
                    uid,
                };
            }
            PodState::Ready | PodState::Running => {}
        }
    }

    match unready.first() {
        Some(pod) => Step::WaitFor(pod),
        None => Step::Complete,
    }
}

#[cfg(test)]
mod tests {
    use super::PodState::{Down, Ready, Running};
    use super::*;

    const OUTDATED: bool = true;
    const CURRENT: bool = false;

    fn step(states: &[(PodState, bool)]) -> String {
        let pod = |(ordinal, (state, is_outdated)): (usize, &(PodState, bool))| Pod {
            name: ordinal.to_string(),
            state: *state,
            outdated_uid: is_outdated.then(|| "uid".to_owned()),
        };
        let pods: Vec<Pod> = states.iter().enumerate().map(pod).collect();

        match next_step(&pods) {
            Step::Delete { pod, .. } => format!("delete {pod}"),
            Step::Evict { pod, .. } => format!("evict {pod}"),
            Step::WaitFor(pod) => format!("wait for {}", pod.name),
            Step::Complete => "complete".to_owned(),
        }
    }

    #[test]
    fn healthy_pods_restart_one_at_a_time() {
        let old = (Ready, OUTDATED);

        assert_eq!(step(&[old, old, old]), "evict 2");
        assert_eq!(step(&[old, old, (Down, CURRENT)]), "wait for 2");
        assert_eq!(step(&[old, old, (Running, CURRENT)]), "wait for 2");
        assert_eq!(step(&[old, old, (Ready, CURRENT)]), "evict 1");
        assert_eq!(step(&[(Ready, CURRENT); 3]), "complete");
    }

    #[test]
    fn no_running_pod_stops_while_one_with_a_lower_ordinal_is_down() {
        for state in [Ready, Running] {
            let old = (state, OUTDATED);

            assert_eq!(step(&[(Down, CURRENT), old, old]), "wait for 0");
            assert_eq!(step(&[(Running, CURRENT), old, old]), "wait for 0");
        }
    }

    #[test]
    fn a_broken_pod_is_replaced_first() {
        let old = (Ready, OUTDATED);

        assert_eq!(step(&[(Down, OUTDATED), old, old]), "delete 0");
        assert_eq!(step(&[(Running, OUTDATED), old, old]), "evict 0");
    }

    #[test]
    fn a_stopped_cluster_gets_the_new_template_without_a_quorum() {
        let broken = (Down, OUTDATED);

        assert_eq!(step(&[broken, broken, broken]), "delete 2");
        assert_eq!(step(&[broken, broken, (Down, CURRENT)]), "delete 1");
        assert_eq!(
            step(&[broken, (Running, CURRENT), (Running, CURRENT)]),
            "delete 0"
        );
    }
}
