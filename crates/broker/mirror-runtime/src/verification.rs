//! Reads both clusters for `thalweg mirror verify`, and for the checks before a promotion.
//!
//! A verification runs on a broker, because only the brokers can resolve the source's credentials. It has its own
//! connections and does not use the coordinator's progress, so it also finds what the mirror is wrong about.
//!
//! The source is read once. This cluster is then read until it has reached that state or the time is up, so that a
//! mirror that keeps up with a busy source has no differences.

mod acls;
mod checksums;
mod groups;
mod offsets;
pub(crate) mod source_groups;

use crate::cluster::{Cluster, MirrorError};
use crate::manager::{MirrorManager, QueuedVerification, VerifyResult, parse_settings};
use crate::schema_log::SchemaLog;
use crate::source_topics::{local_topic_defaults, read_source_configs, source_topic};
use client::ChannelOptions;
use client::acl::Acl;
use config::MirrorConfig;
use futures_util::{StreamExt, stream};
use metadata::{MetadataImage, Mirror, MirrorLink};
use mirror_coordinator::{
    Report, Severity, SourceTopic, SubjectDifference, TopicPlanner, TopicStage, compare_registries,
};
use protocol::messages::verify_mirror_request::VerifyMirrorRequest;
use protocol::messages::verify_mirror_response::{UncheckedRange, VerifyMirrorResponse};
use protocol::mirror::{MirrorCheck, MirrorState, SCHEMAS_TOPIC};
use schema_formats::registry::topic_of;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::{Duration, Instant};
use types::{ApiError, ErrorCode, TopicPartition};

const MAX_CONCURRENT_VERIFICATIONS: usize = 2;
/// How long this cluster may take to reach the source's state: longer than the mirror takes to copy configs and ACLs,
/// and shorter than a client's request timeout.
const CATCH_UP_SYNC_INTERVALS: u32 = 6;
const MIN_CATCH_UP_TIME: Duration = Duration::from_secs(1);
const MAX_CATCH_UP_TIME: Duration = Duration::from_secs(10);
const RECHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How to connect to the inter-broker listener of this cluster.
#[derive(Clone)]
pub(crate) struct LocalAccess {
    pub(crate) bootstrap: String,
    pub(crate) options: ChannelOptions,
}

/// The reason for a verification.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// An operator has asked for it.
    Report,
    /// It decides whether a promotion may go ahead. It does not wait, because the promotion repeats it, and it leaves
    /// out the topics of earlier cutovers.
    Promotion,
}

/// Responds to VerifyMirror requests.
pub(crate) async fn serve(
    manager: &Arc<MirrorManager>,
    access: &LocalAccess,
    mut queue: mpsc::Receiver<QueuedVerification>,
) {
    let requests = stream::poll_fn(|context| queue.poll_recv(context));

    let respond = async |(request, mut sender): QueuedVerification| {
        let result = tokio::select! {
            biased;
            () = sender.closed() => return,
            result = handle(manager, access, &request) => result,
        };
        // The client may have stopped waiting.
        drop(sender.send(result));
    };
    requests
        .for_each_concurrent(MAX_CONCURRENT_VERIFICATIONS, respond)
        .await;
}

pub(crate) fn unknown_mirror() -> ApiError {
    ApiError::new(ErrorCode::ResourceNotFound, "the mirror does not exist")
}

/// Handles one VerifyMirror request: compares the checksums of its ranges, or runs the quick checks if it has none.
async fn handle(
    manager: &Arc<MirrorManager>,
    access: &LocalAccess,
    request: &VerifyMirrorRequest<'_>,
) -> VerifyResult {
    let mirror = manager.replicas.context.image().mirror(&request.name);
    let mirror = mirror.ok_or_else(unknown_mirror)?;

    // Clients do not retry this code, so the operator learns the reason immediately.
    let failed = |error: MirrorError| ApiError::new(ErrorCode::InvalidRequest, error.to_string());
    let verification = Verification::connect(manager, access, mirror, Purpose::Report).await;
    let verification = verification.map_err(failed)?;

    if !request.ranges.is_empty() {
        let compared = verification.compare_checksums(&request.ranges).await;
        return compared.map_err(failed);
    }

    let selection = request.topics.iter().map(ToString::to_string).collect();
    let outcome = verification.run(&selection).await.map_err(failed)?;
    Ok(VerifyMirrorResponse {
        ranges: outcome.common_ranges,
        ..outcome.report.into_response()
    })
}

/// One comparison of the two clusters.
pub(crate) struct Verification {
    manager: Arc<MirrorManager>,
    mirror: Mirror,
    config: MirrorConfig,
    purpose: Purpose,
    source: Cluster,
    local: Cluster,
}

pub(crate) struct Outcome {
    pub(crate) report: Report,
    /// The offsets that both clusters have.
    common_ranges: Vec<UncheckedRange<'static>>,
}

/// The state of the source that this cluster should reach. An error affects only its own check.
struct SourceState {
    /// Whether the operator has not named any topics.
    is_whole_mirror: bool,
    /// The names of the topics to verify, which includes those that the source has deleted.
    names: BTreeSet<String>,
    topics: BTreeMap<String, SourceTopic>,
    ends: BTreeMap<TopicPartition, i64>,
    groups: Result<source_groups::SourceGroups, client::Error>,
    acls: Result<Vec<Acl>, client::Error>,
    schemas: Result<SchemaLog, client::Error>,
}

/// The topics that both clusters have, with their stages.
type Stages = BTreeMap<String, TopicStage>;

impl Verification {
    pub(crate) async fn connect(
        manager: &Arc<MirrorManager>,
        access: &LocalAccess,
        mirror: Mirror,
        purpose: Purpose,
    ) -> Result<Verification, MirrorError> {
        let config = parse_settings(&mirror)?;

        let source = manager
            .connect_to_source(&config, Some(&mirror.source_cluster_id))
            .await
            .map_err(|error| format!("cannot read the source: {error}"))?;
        let local = Cluster::connect(&access.bootstrap, access.options.clone(), None).await?;

        Ok(Verification {
            manager: Arc::clone(manager),
            mirror,
            config,
            purpose,
            source,
            local,
        })
    }

    /// Runs the checks whose time does not grow with the logs, for the topics in `selection`, or all if it is empty.
    pub(crate) async fn run(&self, selection: &BTreeSet<String>) -> Result<Outcome, MirrorError> {
        let source = self.read_source(selection).await?;

        let may_catch_up = self.purpose == Purpose::Report && self.mirror.has_fetching_topics();
        let catch_up_time = self.config.sync_interval * CATCH_UP_SYNC_INTERVALS;
        let deadline = Instant::now() + catch_up_time.clamp(MIN_CATCH_UP_TIME, MAX_CATCH_UP_TIME);

        let mut local_schemas = SchemaLog::default();
        loop {
            let outcome = self.compare(&source, &mut local_schemas).await?;

            let has_time = may_catch_up && Instant::now() < deadline;
            if !outcome.report.has_differences() || !has_time {
                return Ok(outcome);
            }
            tokio::time::sleep(RECHECK_INTERVAL).await;
        }
    }

    /// Reads the source's state for the topics in `selection`, or for the whole mirror if that is empty.
    async fn read_source(&self, selection: &BTreeSet<String>) -> Result<SourceState, MirrorError> {
        let errors = self.source.refresh(None).await?;
        let metadata = self.source.client.metadata();

        let names = self.select_topics(selection)?;
        for (name, code) in errors {
            let is_new = selection.is_empty() && self.config.topics.matches(&name);
            if is_new || names.contains(&name) {
                return Err(
                    format!("the source cannot describe topic {name}: {}", code.name()).into(),
                );
            }
        }

        let mut topics = BTreeMap::new();
        for topic in names.iter().filter_map(|name| metadata.topics.get(name)) {
            topics.insert(topic.name.clone(), source_topic(topic, None));
        }
        let rereads_all = true;
        read_source_configs(&self.source, &mut topics, rereads_all).await?;

        // Groups go first, so that their offsets are not past the ends, and schemas last, so that they cover the ends.
        let groups = self.read_source_groups(&topics).await;
        let acls = self.read_source_acls().await;
        let ends = self.read_source_ends(&topics).await;
        let schemas = self.read_source_schemas().await;

        Ok(SourceState {
            is_whole_mirror: selection.is_empty(),
            names,
            topics,
            ends,
            groups,
            acls,
            schemas,
        })
    }

    /// Returns the topics to verify. Fails if `selection` names one that the mirror does not copy.
    fn select_topics(&self, selection: &BTreeSet<String>) -> Result<BTreeSet<String>, MirrorError> {
        let names = self.topics_of_mirror();
        if let Some(unknown) = selection.difference(&names).next() {
            let mirror = &self.mirror.name;
            return Err(format!("mirror {mirror} does not copy a topic named {unknown}").into());
        }

        if selection.is_empty() {
            Ok(names)
        } else {
            Ok(selection.clone())
        }
    }

    /// Returns the topics that the mirror copies, has copied or should copy.
    fn topics_of_mirror(&self) -> BTreeSet<String> {
        let image = self.manager.replicas.context.image();
        let mut names = BTreeSet::new();

        for topic in self.source.client.metadata().topics.values() {
            if !topic.internal && self.config.topics.matches(&topic.name) {
                names.insert(topic.name.clone());
            }
        }
        for (topic, _) in image.mirrored_topics(&self.mirror.name) {
            names.insert(topic.name().to_string());
        }

        match self.purpose {
            Purpose::Report => names.extend(self.mirror.departed.keys().cloned()),
            Purpose::Promotion => names.retain(|name| !self.mirror.departed.contains_key(name)),
        }
        names
    }

    async fn read_source_schemas(&self) -> Result<SchemaLog, client::Error> {
        let mut log = SchemaLog::default();

        // A request for a topic that the mirror may not describe would fail even if it does not exist.
        let metadata = self.source.client.metadata();
        if metadata.topics.contains_key(SCHEMAS_TOPIC) {
            log.catch_up(&self.source.client).await?;
        }
        Ok(log)
    }

    /// Reads this cluster once, and runs all quick checks against the `source` state.
    async fn compare(
        &self,
        source: &SourceState,
        local_schemas: &mut SchemaLog,
    ) -> Result<Outcome, MirrorError> {
        let image = self.manager.replicas.context.image();
        self.local.refresh(None).await?;

        let accepted = self.config.accepted_differences.clone();
        let mut report = Report::new(MirrorCheck::QUICK, accepted);

        let stages = self.check_topics(source, &image, &mut report);
        let common = self.check_offsets(source, &stages, &mut report).await;
        self.check_configs(source, &stages, &image, &mut report);
        let groups = self
            .check_groups(source, &stages, &common, &mut report)
            .await;
        self.check_acls(source, &stages, &groups, &image, &mut report);
        self.check_schemas(source, local_schemas, &mut report).await;

        let mut common_ranges = Vec::new();
        for (name, offsets) in common {
            if !offsets.is_empty() {
                common_ranges.push(UncheckedRange {
                    topic: name.topic.to_string().into(),
                    partition_index: name.partition.0,
                    start_offset: offsets.start,
                    end_offset: offsets.end,
                    ..UncheckedRange::default()
                });
            }
        }
        Ok(Outcome {
            report,
            common_ranges,
        })
    }

    /// Checks that this cluster has each topic, and returns those whose contents can be compared.
    fn check_topics(
        &self,
        source: &SourceState,
        image: &MetadataImage,
        report: &mut Report,
    ) -> Stages {
        let mut stages = Stages::new();

        for name in &source.names {
            // The check of the schemas covers a registry that has its own records.
            let is_own_registry = name == SCHEMAS_TOPIC
                && image.mirror_of_topic(name).as_ref() != Some(&self.mirror.name);
            if is_own_registry {
                continue;
            }

            report.count(MirrorCheck::Topics, 1);
            match self.stage_of(name, source.topics.get(name), image) {
                Ok(stage) => {
                    stages.insert(name.clone(), stage);
                }
                Err(mismatch) => {
                    let message = format!("topic {name} {}", mismatch.describe());
                    report.add(MirrorCheck::Topics, name, mismatch.severity(), message);
                }
            }
        }

        stages
    }

    /// Returns how far the topic `name` has been mirrored, or the reason why its contents cannot be compared.
    fn stage_of(
        &self,
        name: &str,
        source: Option<&SourceTopic>,
        image: &MetadataImage,
    ) -> Result<TopicStage, TopicMismatch> {
        let source = source.ok_or(TopicMismatch::GoneAtSource)?;
        let local = image.topics().by_name(name);
        let local = local.ok_or(TopicMismatch::NotMirrored)?;
        let link = image.mirror_link(local.id());

        let owner = link.as_ref().and_then(|link| link.mirror.as_ref());
        let is_read_only_at_source = source
            .configs
            .as_ref()
            .is_ok_and(|configs| configs.contains_key(MirrorLink::MIRROR_CONFIG));
        if owner.is_none() && is_read_only_at_source {
            return Err(TopicMismatch::CopyAtSource);
        }

        let has_ended =
            self.mirror.state == MirrorState::Stopping || self.mirror.state.is_finished();
        let is_cut_over = has_ended || self.mirror.departed.contains_key(name);
        let is_this_mirrors = match owner {
            Some(owner) => *owner == self.mirror.name,
            // A cutover removes the owner from the link.
            None => is_cut_over,
        };

        let Some(link) = link else {
            return Err(TopicMismatch::NotMirrored);
        };
        if !is_this_mirrors || link.is_reserved {
            return Err(TopicMismatch::NotMirrored);
        }
        if link.is_other_topic(source.id) {
            return Err(TopicMismatch::Recreated);
        }
        if local.partition_count() < source.partition_count {
            return Err(TopicMismatch::FewerPartitions);
        }

        if is_cut_over {
            Ok(TopicStage::CutOver)
        } else {
            Ok(TopicStage::Mirrored)
        }
    }

    fn check_configs(
        &self,
        source: &SourceState,
        stages: &Stages,
        image: &MetadataImage,
        report: &mut Report,
    ) {
        let context = &self.manager.replicas.context;
        let planner = TopicPlanner {
            mirror: &self.mirror,
            config: &self.config,
            image,
            defaults: &local_topic_defaults(context, image),
            has_tiered_storage: context.config.tiered_storage.is_some(),
            has_authorizer: context.config.has_authorizer,
            may_fail_back: false,
            is_empty: &|_| None,
        };

        for (name, stage) in stages {
            match stage {
                TopicStage::Mirrored => planner.check_configs(name, &source.topics[name], report),
                // After a cutover, the configs no longer follow the source's.
                TopicStage::CutOver => report.count_skipped(MirrorCheck::Configs, 1),
            }
        }
    }

    /// Compares the schema registries of both clusters, or reports why one cannot be read.
    async fn check_schemas(
        &self,
        source: &SourceState,
        local: &mut SchemaLog,
        report: &mut Report,
    ) {
        let image = self.manager.replicas.context.image();
        let is_copied = self.config.topics.matches(SCHEMAS_TOPIC)
            || image.mirror_of_topic(SCHEMAS_TOPIC).as_ref() == Some(&self.mirror.name);

        let source_log = match &source.schemas {
            Ok(log) => log,
            Err(error) => {
                let is_denied = error.code() == Some(ErrorCode::TopicAuthorizationFailed);
                // The mirror needs access to the source's schemas only if it copies them.
                let severity = if is_denied && !is_copied {
                    Severity::Warning
                } else {
                    Severity::Difference
                };
                let message = format!("cannot read the source's schemas: {error}");
                return report.add(MirrorCheck::Schemas, SCHEMAS_TOPIC, severity, message);
            }
        };
        if source_log.state.is_empty() {
            return;
        }

        if let Err(error) = local.catch_up(&self.local.client).await {
            let message = format!("cannot read this cluster's schemas: {error}");
            let severity = Severity::Difference;
            return report.add(MirrorCheck::Schemas, SCHEMAS_TOPIC, severity, message);
        }

        self.check_subjects(source, source_log, local, is_copied, report);
    }

    /// Compares the subjects that the verified topics may use. Unless the mirror copies the registry (`is_copied`), a
    /// subject that belongs to no topic is expected to differ, and is reported only for a conflict.
    fn check_subjects(
        &self,
        source: &SourceState,
        source_log: &SchemaLog,
        local: &SchemaLog,
        is_copied: bool,
        report: &mut Report,
    ) {
        // A subject that is not named after a topic can be used by any.
        let source_metadata = self.source.client.metadata();
        let is_shared = |subject: &str| !source_metadata.topics.contains_key(topic_of(subject));
        let is_relevant =
            |subject: &str| is_shared(subject) || source.names.contains(topic_of(subject));

        let subjects = source_log.state.subject_names();
        let compared = subjects.filter(|subject| is_relevant(subject)).count();
        report.count(MirrorCheck::Schemas, compared);

        for (subject, difference) in compare_registries(&source_log.state, &local.state) {
            let is_conflict = matches!(difference, SubjectDifference::Conflict(_));
            let is_expected = !is_copied && !is_conflict && is_shared(&subject);

            if is_relevant(&subject) && !is_expected {
                report.check_subject(&subject, difference, is_copied);
            }
        }
    }
}

/// The reason why the contents of a topic cannot be compared.
#[derive(Clone, Copy)]
enum TopicMismatch {
    GoneAtSource,
    CopyAtSource,
    NotMirrored,
    Recreated,
    FewerPartitions,
}

impl TopicMismatch {
    fn describe(self) -> &'static str {
        match self {
            Self::GoneAtSource => "is not at the source, or the mirror may not describe it",
            Self::CopyAtSource => {
                "is writable here, and the source has only a read-only copy of it"
            }
            Self::NotMirrored => "of the source has no copy here",
            Self::Recreated => "was deleted and created again at the source",
            Self::FewerPartitions => "has fewer partitions here than at the source",
        }
    }

    fn severity(self) -> Severity {
        match self {
            Self::GoneAtSource | Self::CopyAtSource => Severity::Warning,
            Self::NotMirrored | Self::Recreated | Self::FewerPartitions => Severity::Difference,
        }
    }
}
