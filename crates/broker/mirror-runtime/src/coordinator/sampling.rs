//! Takes a [`SourceSample`]. The order of the requests is what makes a recovery point provable.

mod agreement;
mod producers;
mod rounds;
mod transactions;

use super::MirrorTask;
use crate::cluster::{Cluster, LocalIdentity, MirrorError, OffsetKind};
use client::ClusterMetadata;
use futures_util::future::{join, join_all, join4};
use mirror_coordinator::{SampledPartition, SourceSample};
use protocol::mirror::MirrorState;
use rounds::{Lane, Recorder, Round};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use tokio::time::{Duration, Instant};
use transactions::TransactionalIds;
use types::TopicPartition;

/// The shortest round trip at which the inner rounds may overlap. Below it, consecutive rounds are close enough.
const MIN_DISTANT_ROUND_TRIP: Duration = Duration::from_millis(15);
/// The number of samples over which the shortest round trip is taken, so that a busy moment does not count as distance.
const ROUND_TRIP_HISTORY: usize = 4;
/// The number of overlapping rounds within one round trip.
const LANES: usize = 8;

/// What one sample leaves for the next.
#[derive(Default)]
pub(super) struct Sampler {
    round_trips: VecDeque<Duration>,
    /// The additional connections to a distant source.
    lanes: Vec<Lane>,
    /// How long the last sample took, if the source is distant. It has then spent that time waiting.
    pub(super) distant_duration: Option<Duration>,
}

impl Sampler {
    /// Records a round trip, and returns the shortest recent one.
    fn add_round_trip(&mut self, latest: Duration) -> Duration {
        if self.round_trips.len() == ROUND_TRIP_HISTORY {
            self.round_trips.pop_front();
        }
        self.round_trips.push_back(latest);

        self.round_trips.iter().copied().fold(latest, Duration::min)
    }

    /// Closes the additional connections.
    pub(super) fn disconnect(&mut self) {
        self.lanes.clear();
        self.distant_duration = None;
    }
}

/// How the rounds between the first and the last one of a sample are taken.
#[derive(Clone, Copy, PartialEq, Eq)]
enum InnerRounds {
    Skipped,
    /// One after another, from a nearby source.
    Consecutive,
    /// One after another, from a distant source, while the transactions are being described.
    SingleLane,
    /// In several lanes at once, from a distant source.
    Overlapping {
        round_trip: Duration,
    },
}

impl MirrorTask {
    /// Samples the source's offsets, groups and transactions. The result is consistent only if every partition has
    /// responded in each of its rounds, and the source's brokers agree on the leaders afterward.
    pub(super) async fn sample(&mut self, source: &Cluster) -> SourceSample {
        let started_at = Instant::now();
        let (mut sample, transactional) = self.empty_sample();
        let names: Vec<TopicPartition> = sample.partitions.keys().cloned().collect();
        let metadata = source.client.metadata();
        let mut leaders = source.by_leader(&names);
        let recorder = Recorder::default();

        let needs_inner_rounds =
            !transactional.is_empty() && self.mirror.state != MirrorState::Paused;
        let producers = if needs_inner_rounds {
            self.core.recent_producers()
        } else {
            BTreeSet::new()
        };

        // These need no order among themselves, and each round trip adds to what a failover loses.
        let mut start_leaders = leaders.clone();
        let (first_round, starts, groups, ids) = join4(
            recorder.round(source, &mut leaders),
            source.list_offsets(&mut start_leaders, OffsetKind::LogStart),
            self.list_source_groups(source),
            TransactionalIds::find(source, &producers),
        )
        .await;
        add_log_starts(&mut sample, starts);

        let round_trip = if names.is_empty() {
            Duration::ZERO
        } else {
            self.sampler.add_round_trip(first_round.duration)
        };
        let first_count = first_round.add_to(&mut sample);

        // The group offsets must be read after the first round and before the others. The proof of a recovery point
        // relies on that order.
        let coordinators = groups.coordinators();
        let problems = self.read_source_groups(source, groups, &mut sample).await;
        self.messages.problems.extend(problems);

        let inner_rounds = if first_count == names.len() && needs_inner_rounds {
            self.prepare_inner_rounds(round_trip).await
        } else {
            InnerRounds::Skipped
        };
        let rounds = self
            .take_inner_rounds(inner_rounds, source, &recorder, &transactional, &ids)
            .await;
        let are_inner_rounds_complete = add_rounds(&mut sample, rounds, transactional.len());

        let last_round = recorder.round(source, &mut leaders).await;
        let last_count = last_round.add_to(&mut sample);
        recorder.add_transactions_to(&mut sample);
        let is_complete =
            first_count == names.len() && are_inner_rounds_complete && last_count == names.len();

        let mut check = FinalCheck::default();
        // A promotion waits until the source has no open transaction, which the last stable offsets show.
        if self.mirror.state == MirrorState::Promoting {
            check.stable_partitions = &names;
        }
        if inner_rounds != InnerRounds::Skipped && is_complete {
            check.lagging_partitions = self.lagging_partitions(&names, sample.time);
            check.group_coordinators = coordinators;
            check.transactional_partitions = &transactional;
        }
        let do_brokers_agree = check.run(source, &metadata, &mut sample).await;
        sample.is_consistent = is_complete && do_brokers_agree;

        self.finish_sample(SampleSummary {
            started_at,
            round_trip,
            inner_rounds,
            is_complete,
            do_brokers_agree,
        });
        sample
    }

    /// Returns those of the partitions whose transactional producers should be looked up in a sample at `time`.
    fn lagging_partitions<'a>(
        &self,
        names: &'a [TopicPartition],
        time: i64,
    ) -> Vec<&'a TopicPartition> {
        names
            .iter()
            .filter(|name| self.core.should_check_producers(time, name))
            .collect()
    }

    /// Chooses how to take the inner rounds, and opens the lanes if they are needed.
    async fn prepare_inner_rounds(&mut self, round_trip: Duration) -> InnerRounds {
        if round_trip < MIN_DISTANT_ROUND_TRIP {
            return InnerRounds::Consecutive;
        }
        // Overlapping rounds load the source, and only producers without KIP-890 need them.
        if !self.core.has_old_producers() {
            return InnerRounds::SingleLane;
        }

        let has_lanes = self.open_lanes().await;
        if has_lanes {
            InnerRounds::Overlapping { round_trip }
        } else {
            InnerRounds::SingleLane
        }
    }

    /// Takes the rounds between the first and the last one for `partitions`, in the way that `mode` says.
    async fn take_inner_rounds(
        &self,
        mode: InnerRounds,
        source: &Cluster,
        recorder: &Recorder,
        partitions: &[TopicPartition],
        ids: &TransactionalIds,
    ) -> Vec<Round> {
        match mode {
            InnerRounds::Skipped => Vec::new(),
            InnerRounds::Consecutive => {
                let leaders = source.by_leader(partitions);
                recorder
                    .consecutive_rounds(source, leaders, ids, self.cycles)
                    .await
            }
            InnerRounds::SingleLane => {
                let leaders = source.by_leader(partitions);
                recorder.run_lane(source, source, leaders, ids).await
            }
            InnerRounds::Overlapping { round_trip } => {
                let leaders = source.by_leader(partitions);
                recorder
                    .overlapping_rounds(&self.sampler.lanes, &leaders, ids, round_trip)
                    .await
            }
        }
    }

    /// Logs how a sample went, and prepares the sampler for the next one.
    fn finish_sample(&mut self, summary: SampleSummary) {
        let uses_lanes = matches!(summary.inner_rounds, InnerRounds::Overlapping { .. });
        let is_distant = uses_lanes || summary.inner_rounds == InnerRounds::SingleLane;
        tracing::debug!(
            mirror = self.mirror.name,
            duration = ?summary.started_at.elapsed(),
            round_trip = ?summary.round_trip,
            is_distant,
            uses_lanes,
            is_complete = summary.is_complete,
            do_brokers_agree = summary.do_brokers_agree,
            "sampled the source"
        );

        if !summary.is_complete {
            // The lanes may not know a new broker.
            self.sampler.disconnect();
        }
        self.sampler.distant_duration = is_distant.then(|| summary.started_at.elapsed());
    }

    /// Returns a sample without offsets, and those of its partitions that have or may soon have transactions.
    fn empty_sample(&self) -> (SourceSample, Vec<TopicPartition>) {
        let mut sample = SourceSample {
            time: self.manager.now(),
            deleted_topics: self.topics.orphans.clone(),
            ..SourceSample::default()
        };
        let mut transactional = Vec::new();
        // A first transaction in a partition without inner rounds spoils the sample. While producers keep reaching new
        // partitions, all of them are therefore included.
        let includes_all =
            self.core.has_transactions() && self.core.expects_first_transactions(sample.time);

        for (name, has_transactions) in self.core.partitions() {
            if self.topics.orphans.contains(&*name.topic) {
                continue;
            }

            sample
                .partitions
                .insert(name.clone(), SampledPartition::default());
            if has_transactions || includes_all {
                transactional.push(name.clone());
            }
        }

        (sample, transactional)
    }

    async fn connect_lane(&self, index: usize) -> Result<Cluster, MirrorError> {
        let mut options = self.manager.source_options(&self.config)?;

        // The clients of one in-memory transport share its connections.
        if let Some(transport) = &options.peer_transport
            && let Some(pool) = transport.new_connection_pool(index + 1)
        {
            options.peer_transport = Some(pool);
        }

        let cluster_id = Some(&*self.mirror.source_cluster_id);
        let lane = Cluster::connect(&self.config.bootstrap_servers, options, cluster_id).await?;

        lane.apart_from(LocalIdentity::of(&self.manager.replicas.context))
    }

    /// Connects the lanes unless they are connected. Returns false if the source refuses that.
    async fn open_lanes(&mut self) -> bool {
        if !self.sampler.lanes.is_empty() {
            return true;
        }

        let connect_lane = async |index: usize| {
            let (offsets, transactions) = join(
                self.connect_lane(2 * index),
                self.connect_lane(2 * index + 1),
            )
            .await;

            Ok::<_, MirrorError>(Lane {
                offsets: offsets?,
                transactions: transactions?,
            })
        };

        let lanes = join_all((0..LANES).map(connect_lane)).await;
        match lanes.into_iter().collect() {
            Ok(lanes) => self.sampler.lanes = lanes,
            Err(error) => self.messages.notes.push(format!(
                "cannot open the connections that frequent recovery points need: {error}"
            )),
        }
        !self.sampler.lanes.is_empty()
    }
}

/// How a sample went.
struct SampleSummary {
    started_at: Instant,
    round_trip: Duration,
    inner_rounds: InnerRounds,
    /// Whether every partition has responded in each of its rounds.
    is_complete: bool,
    do_brokers_agree: bool,
}

fn add_log_starts(sample: &mut SourceSample, starts: BTreeMap<TopicPartition, i64>) {
    for (name, start) in starts {
        if let Some(partition) = sample.partitions.get_mut(&name) {
            partition.start = Some(start);
        }
    }
}

/// Adds the offsets of `rounds` to `sample`. Returns whether `partition_count` partitions have responded in each.
fn add_rounds(sample: &mut SourceSample, rounds: Vec<Round>, partition_count: usize) -> bool {
    let mut is_complete = true;
    for round in rounds {
        let count = round.add_to(sample);
        is_complete &= count == partition_count;
    }
    is_complete
}

/// The requests that follow the last round.
#[derive(Default)]
struct FinalCheck<'a> {
    /// The partitions whose last stable offset is needed.
    stable_partitions: &'a [TopicPartition],
    /// The partitions that the inner rounds have listed.
    transactional_partitions: &'a [TopicPartition],
    /// The partitions that need not reach the sample if they have no transactional producer.
    lagging_partitions: Vec<&'a TopicPartition>,
    /// The groups whose transactional producers are needed, with their coordinators.
    group_coordinators: BTreeMap<String, i32>,
}

impl FinalCheck<'_> {
    /// Adds the results to `sample`, and returns whether the source's brokers agree with the `metadata` that it used.
    async fn run(
        self,
        source: &Cluster,
        metadata: &ClusterMetadata,
        sample: &mut SourceSample,
    ) -> bool {
        let mut stable_leaders = source.by_leader(self.stable_partitions);

        let decisive = self
            .stable_partitions
            .iter()
            .chain(self.transactional_partitions);
        let decisive_topics = decisive.map(|name| &*name.topic).collect();

        let (stable_ends, partition_producers, offset_producers, do_brokers_agree) = join4(
            source.list_offsets(&mut stable_leaders, OffsetKind::LastStable),
            producers::of_partitions(source, self.lagging_partitions),
            producers::of_groups(source, &self.group_coordinators),
            agreement::brokers_agree(source, metadata, decisive_topics),
        )
        .await;

        for (name, partition) in &mut sample.partitions {
            partition.stable_end = stable_ends.get(name).copied();
            partition.has_no_transactions = partition_producers
                .get(name)
                .is_some_and(BTreeSet::is_empty);
        }
        sample.offset_producers = offset_producers;

        do_brokers_agree
    }
}
