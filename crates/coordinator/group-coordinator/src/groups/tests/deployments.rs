//! Runs rolling deployments against the coordinator, with lost messages, new partitions and coordinator moves. A
//! partition must never have two owners, except in the runs in which consumers stall and are expelled.
//!
//! `THALWEG_DEPLOYMENT_SEEDS=N` runs more seeds.

use crate::groups::consumer::test_support::{add_topic, image_with_topics};
use crate::settings::MigrationPolicy;
use crate::testing::Harness;
use crate::{Reply, Settings};
use consumer_model::{
    Action, Deployment, POD_COUNT, Request, Response, SESSION_TIMEOUT_MS, Topic, Topics,
};
use types::{ApiError, ErrorCode, MonotonicTime, SeededRng, Uuid};

const SEEDS: u64 = 60;
const ROUNDS: u64 = 12;
/// How long after a change the network and the coordinator may fail.
const FAULTY_MS: i64 = 1_500;
/// Allows for sessions that expire one after another, and for the interval between two resolutions of a pattern.
const SETTLE_MS: i64 = 30_000;
const STALL_MS_MAX: u64 = 7_000;
const GROWING_TOPIC: &str = "t";

/// A pod's request.
#[derive(Default)]
enum Exchange {
    #[default]
    None,
    Sent(i16, Box<Request>),
    Delivered(u64),
}

struct Run {
    rng: SeededRng,
    world: Harness,
    deployment: Deployment,
    exchanges: [Exchange; POD_COUNT],
    growing_partitions: i32,
    last_change: MonotonicTime,
    /// Until when each pod does nothing, if this run has stalls.
    stalls: Option<[MonotonicTime; POD_COUNT]>,
    /// The negative control: SyncGroup responses lose their assignments.
    drops_assignments: bool,
}

impl Run {
    fn new(seed: u64) -> Run {
        let mut rng = SeededRng::new(seed);

        let mut settings = Settings {
            classic_session_timeout_min_ms: SESSION_TIMEOUT_MS,
            classic_initial_rebalance_delay_ms: 200,
            ..Settings::default()
        };
        settings.consumer.session_timeout.default_ms = SESSION_TIMEOUT_MS;
        settings.consumer.session_timeout.min_ms = SESSION_TIMEOUT_MS;
        if rng.below(2) == 0 {
            settings.consumer.assignment_interval.default_ms = 0;
        }
        if rng.below(6) == 0 {
            settings.consumer.migration = MigrationPolicy::Upgrade;
        }

        let counts = [(GROWING_TOPIC, 3), ("u", 2)];
        let mut topics = Topics::new();
        for ((name, partitions), id) in counts.into_iter().zip(1..) {
            topics.insert(
                name.to_owned(),
                Topic {
                    id: Uuid(id),
                    partitions,
                },
            );
        }

        let world = Harness::with_image(settings, image_with_topics(&counts));
        Run {
            deployment: Deployment::new("g", topics, SeededRng::new(rng.next_u64())),
            exchanges: Default::default(),
            growing_partitions: counts[0].1,
            last_change: world.now.monotonic,
            stalls: (seed % 3 == 2).then(Default::default),
            drops_assignments: false,
            world,
            rng,
        }
    }

    fn finish(&mut self) -> Result<(), String> {
        while self.deployment.finished_rounds() < ROUNDS {
            self.world.advance_ms(self.rng.below(40).cast_signed());
            let now = self.world.now.monotonic;
            if self.deployment.change(now) {
                self.last_change = now;
            }

            if now < self.last_change.plus_millis(FAULTY_MS) {
                self.maybe_inject_fault();
            }
            for pod in 0..POD_COUNT {
                let is_stalled = self.stalls.is_some_and(|until| now < until[pod]);
                if !is_stalled && self.rng.below(3) > 0 {
                    self.step_pod(pod)?;
                }
            }

            if self.stalls.is_none()
                && let Some(reason) = self.deployment.shared_partition()
            {
                return Err(reason);
            }
            if now > self.last_change.plus_millis(SETTLE_MS)
                && let Some(reason) = self.deployment.unsettled_reason()
            {
                return Err(reason);
            }
        }
        Ok(())
    }

    fn maybe_inject_fault(&mut self) {
        match self.rng.below(300) {
            0..2 => {
                self.world.reload();
                (0..POD_COUNT).for_each(|pod| self.disconnect(pod));
            }
            2 => {
                self.growing_partitions += 1;
                let replicas: Vec<_> = (0..self.growing_partitions).map(|_| vec![1]).collect();
                self.world.publish_metadata(
                    |image| add_topic(image, Uuid(1), GROWING_TOPIC, &replicas),
                    &[Uuid(1)],
                );
                self.deployment
                    .set_partition_count(GROWING_TOPIC, self.growing_partitions);
            }
            3..12 => {
                let pod = self.rng.below(POD_COUNT as u64) as usize;
                self.disconnect(pod);
            }
            12..15 => {
                if let Some(stalls) = &mut self.stalls {
                    let pod = self.rng.below(POD_COUNT as u64) as usize;
                    let stall_ms = self.rng.below(STALL_MS_MAX).cast_signed();
                    stalls[pod] = self.world.now.monotonic.plus_millis(stall_ms);
                }
            }
            _ => {}
        }
    }

    fn disconnect(&mut self, pod: usize) {
        self.exchanges[pod] = Exchange::None;
        self.deployment.on_disconnect(pod, self.world.now.monotonic);
    }

    /// Lets the pod act, or moves its request or response one step on.
    fn step_pod(&mut self, pod: usize) -> Result<(), String> {
        let action = self.deployment.poll(pod, self.world.now.monotonic);

        self.exchanges[pod] = match (action, std::mem::take(&mut self.exchanges[pod])) {
            (Some(Action::Send(version, request)), _) => Exchange::Sent(version, request),
            (Some(Action::Disconnect), _) | (None, Exchange::None) => Exchange::None,
            (None, Exchange::Sent(version, request)) => {
                Exchange::Delivered(self.deliver(version, &request))
            }
            (None, Exchange::Delivered(ticket)) => match self.world.take_reply(ticket) {
                Some(reply) => return self.respond(pod, reply),
                None => Exchange::Delivered(ticket),
            },
        };
        Ok(())
    }

    fn deliver(&mut self, version: i16, request: &Request) -> u64 {
        self.world
            .send_request(version, |groups, cx, effects| match request {
                Request::Join(request) => groups.join(cx, request, effects),
                Request::Sync(request) => groups.sync(cx, request, effects),
                Request::Heartbeat(request) => groups.heartbeat(cx, request, effects),
                Request::Leave(request) => groups.leave(cx, request, effects),
                Request::ConsumerHeartbeat(request) => {
                    groups.consumer_heartbeat(cx, request, effects)
                }
            })
    }

    fn respond(&mut self, pod: usize, reply: Result<Reply, ApiError>) -> Result<(), String> {
        let response = match reply {
            Ok(Reply::Join(response)) => Response::Join(response),
            Ok(Reply::Sync(mut response)) => {
                if self.drops_assignments {
                    response.assignment.to_mut().clear();
                }
                Response::Sync(response)
            }
            Ok(Reply::ConsumerHeartbeat(response)) => Response::ConsumerHeartbeat(response),
            Ok(Reply::Heartbeat(response)) => Response::Code(response.error_code),
            Ok(Reply::Leave(response)) => Response::Code(response.error_code),
            Ok(other) => panic!("unexpected response {other:?}"),
            Err(error) => Response::Code(error.code.code()),
        };

        match self
            .deployment
            .on_response(pod, self.world.now.monotonic, &response)
        {
            // A killed static member holds its instance ID until its session expires.
            Ok(()) | Err(ErrorCode::UnreleasedInstanceId) => Ok(()),
            Err(code) => Err(format!("pod {pod} has exited with {code:?}")),
        }
    }
}

#[test]
fn every_subscribed_partition_soon_has_exactly_one_owner() {
    let seeds =
        std::env::var("THALWEG_DEPLOYMENT_SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap());

    for seed in 0..seeds {
        let mut run = Run::new(seed);
        if let Err(reason) = run.finish() {
            let group = run.world.shard.state_machine().group("g");
            panic!("seed {seed}: {reason}\n{:?}\n{group:?}", run.deployment);
        }
    }
}

#[test]
fn lost_assignment_is_detected() {
    let mut run = Run::new(0);
    run.drops_assignments = true;

    let reason = run.finish().expect_err("the run should get stuck");
    assert!(reason.ends_with("has no owner"), "{reason}");
}
