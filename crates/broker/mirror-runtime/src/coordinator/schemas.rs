//! Compares the source's schema registry with this cluster's, and merges its schemas in, while `_schemas` is not a
//! mirrored topic.
//!
//! The reading and writing is a task of its own, so that a large or unavailable `_schemas` topic does not delay the
//! recovery point. It writes as a registry does: it fences the others with their shared transactional ID, reads the
//! topic to its end, and only then decides.

use super::{MirrorTask, RETRY_BACKOFF};
use crate::cluster::{Cluster, MirrorError};
use crate::manager::MirrorManager;
use crate::schema_log::SchemaLog;
use crate::task_guard::TaskGuard;
use crate::timing::LOCAL_TIMEOUT;
use client::{Client, Producer, ProducerOptions, ProducerRecord, StateTopic, TransactionOptions};
use config::MirrorConfig;
use metadata::{MetadataImage, Mirror};
use mirror_coordinator::{
    Finding, SchemaFacts, SchemaHandling, Severity, SubjectDifference, compare_registries,
    subject_owner,
};
use protocol::messages::alter_mirror_topics_request::MirrorTopicChange;
use protocol::mirror::{MirrorCheck, MirrorState, MirrorTopicAction, SCHEMAS_TOPIC};
use schema_formats::registry::{Record, TRANSACTIONAL_ID, topic_of};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use tokio::sync::watch;
use tokio::time::{Duration, Instant};
use types::{ErrorCode, Uuid};

const MAX_RECORDS_PER_TRANSACTION: usize = 1_000;
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(20);
/// Unchanged registries are merged again after this time, because the owner of a subject changes with its topic.
const REMERGE_INTERVAL: Duration = Duration::from_secs(5);

/// The running comparison of one mirror's registries.
pub(super) struct SchemaSync {
    status: watch::Receiver<SchemaStatus>,
    is_merging: Rc<Cell<bool>>,
    /// The settings with which the task has connected.
    settings: BTreeMap<String, String>,
    _task: TaskGuard,
}

#[derive(Clone, Default)]
struct SchemaStatus {
    /// The result of the last successful comparison.
    comparison: Option<Rc<Comparison>>,
    /// The reason why the last attempt failed.
    error: Option<MirrorError>,
}

struct Comparison {
    has_local_records: bool,
    has_separate_ranges: bool,
    /// The subjects with a conflicting ID, or `None` if the mirror may not read the source's schemas.
    conflicts: Option<BTreeMap<String, SubjectDifference>>,
}

/// The consequences of the schemas for the topics of one cycle.
#[derive(Default)]
pub(super) struct SchemaRestrictions {
    /// Whether `_schemas` must not be treated as a topic to mirror.
    pub(super) hides_schemas_topic: bool,
    /// Whether no topic may be added, because the registries have not been compared yet.
    pub(super) holds_all_topics: bool,
    /// The topics that must not be added, because this cluster would decode their records with other schemas.
    held_topics: BTreeSet<String>,
}

impl SchemaRestrictions {
    /// Returns whether a change may go ahead. A topic that is already mirrored always continues.
    pub(super) fn allows(&self, change: &MirrorTopicChange<'_>) -> bool {
        let adds_topic = matches!(
            MirrorTopicAction::from_name(&change.action),
            Some(MirrorTopicAction::Create | MirrorTopicAction::Reserve)
        );
        let is_held = self.holds_all_topics || self.held_topics.contains(&*change.name);

        !(adds_topic && is_held)
    }
}

impl MirrorTask {
    /// Starts or stops the comparison of the registries, and reports its results.
    pub(super) async fn sync_schemas(
        &mut self,
        source: &Cluster,
        image: &MetadataImage,
    ) -> SchemaRestrictions {
        if !self.has_two_registries(source, image) {
            self.schemas = None;
            return SchemaRestrictions::default();
        }

        let status = self.schema_status().await;
        let mut is_blocked = false;
        if let Some(error) = &status.error {
            let message = format!("cannot compare or copy the schemas: {error}");
            let severity = self.report_schemas(SCHEMAS_TOPIC, None, &message);
            is_blocked = severity == Severity::Difference;
        }

        let Some(comparison) = status.comparison else {
            return SchemaRestrictions {
                hides_schemas_topic: true,
                holds_all_topics: is_blocked || status.error.is_none(),
                held_topics: BTreeSet::new(),
            };
        };

        let handling = self.schema_facts(image, &comparison).handling();
        let is_merged = handling == SchemaHandling::Merge;
        if let Some(sync) = &self.schemas {
            let is_paused = self.mirror.state == MirrorState::Paused;
            sync.is_merging.set(is_merged && !is_paused);
        }

        let held_topics = match handling {
            SchemaHandling::Replace => BTreeSet::new(),
            SchemaHandling::Merge | SchemaHandling::Compare => {
                self.report_conflicts(source, image, &comparison, handling)
            }
        };
        SchemaRestrictions {
            hides_schemas_topic: is_merged,
            holds_all_topics: false,
            held_topics,
        }
    }

    /// Returns whether the source has a registry, and this cluster has or needs another one.
    fn has_two_registries(&self, source: &Cluster, image: &MetadataImage) -> bool {
        if !source.client.metadata().topics.contains_key(SCHEMAS_TOPIC) {
            return false;
        }
        if image.mirror_of_topic(SCHEMAS_TOPIC).as_ref() == Some(&self.mirror.name) {
            return false;
        }

        image.topics().by_name(SCHEMAS_TOPIC).is_some() || !self.mirror.departed.is_empty()
    }

    /// Returns the status of the task. Starts it if necessary, and then waits briefly for its first result.
    async fn schema_status(&mut self) -> SchemaStatus {
        if let Some(sync) = &self.schemas
            && sync.settings == self.mirror.settings
        {
            return sync.status.borrow().clone();
        }

        let (sender, mut status) = watch::channel(SchemaStatus::default());
        let is_merging = Rc::new(Cell::new(false));
        let task = SchemaTask {
            manager: Arc::clone(&self.manager),
            mirror: self.mirror.clone(),
            config: self.config.clone(),
            local_client: self.local.client.clone(),
            is_merging: Rc::clone(&is_merging),
            source: None,
            source_log: SchemaLog::default(),
            local_log: SchemaLog::default(),
            compared_versions: None,
            merged_at: None,
            status: sender,
        };
        self.schemas = Some(SchemaSync {
            status: status.clone(),
            is_merging,
            settings: self.mirror.settings.clone(),
            _task: TaskGuard(self.manager.spawn(task.run())),
        });

        let _timed_out = tokio::time::timeout(RETRY_BACKOFF, status.changed()).await;
        status.borrow().clone()
    }

    fn schema_facts(&self, image: &MetadataImage, comparison: &Comparison) -> SchemaFacts {
        let is_writable = image.mirror_of_topic(SCHEMAS_TOPIC).is_none();

        SchemaFacts {
            is_selected: is_writable && self.config.topics.matches(SCHEMAS_TOPIC),
            has_departed_topics: !self.mirror.departed.is_empty(),
            may_fail_back: self.config.is_failback && !self.core.stored.has_attached_topics,
            is_source_a_mirror: self.topics.may_be_read_only_at_source(SCHEMAS_TOPIC),
            has_local_records: comparison.has_local_records,
            has_separate_ranges: comparison.has_separate_ranges,
        }
    }

    /// Reports the conflicts that can affect the mirror's topics, and returns the topics that must not be added.
    fn report_conflicts(
        &mut self,
        source: &Cluster,
        image: &MetadataImage,
        comparison: &Comparison,
        handling: SchemaHandling,
    ) -> BTreeSet<String> {
        let mut held_topics = BTreeSet::new();

        let Some(conflicts) = &comparison.conflicts else {
            let message = format!(
                "the mirror may not read the source's {SCHEMAS_TOPIC}, so it cannot check that schema IDs have the \
                 same meaning on both clusters"
            );
            if handling == SchemaHandling::Merge {
                self.report_schemas(SCHEMAS_TOPIC, None, &message);
            } else {
                self.messages.notes.push(message);
            }
            return held_topics;
        };

        let source_metadata = source.client.metadata();
        for (subject, conflict) in conflicts {
            // A subject that is not named after a topic can be used by any.
            let topic = topic_of(subject);
            let has_topic = source_metadata.topics.contains_key(topic);
            let is_mirrored = image.mirror_of_topic(topic).as_ref() == Some(&self.mirror.name);
            if has_topic && !is_mirrored && !self.config.topics.matches(topic) {
                continue;
            }

            let mut message = conflict.describe(subject);
            let is_new_topic = has_topic && image.topics().by_name(topic).is_none();
            if is_new_topic {
                message += &format!(". Topic {topic} is copied only if you accept this");
            }

            let only_topic = has_topic.then_some(topic);
            let severity = self.report_schemas(subject, only_topic, &message);
            if severity == Severity::Difference {
                held_topics.insert(topic.to_owned());
            }
        }

        held_topics
    }

    /// Reports a difference as a problem of `only_topic` or of all topics, or as a note if it is accepted.
    fn report_schemas(&mut self, name: &str, only_topic: Option<&str>, message: &str) -> Severity {
        let accepted = &self.config.accepted_differences;
        let check = MirrorCheck::Schemas;
        let finding = Finding::new(accepted, check, name, Severity::Difference, message);

        match (finding.severity, only_topic) {
            (Severity::Difference, Some(topic)) => {
                self.report_topic_problem(topic, finding.with_advice())
            }
            (Severity::Difference, None) => self.messages.problems.push(finding.with_advice()),
            (Severity::Warning | Severity::Accepted, _) => {
                self.messages.notes.push(finding.message)
            }
        }
        finding.severity
    }
}

struct SchemaTask {
    manager: Arc<MirrorManager>,
    mirror: Mirror,
    config: MirrorConfig,
    local_client: Client,
    is_merging: Rc<Cell<bool>>,
    source: Option<Cluster>,
    source_log: SchemaLog,
    local_log: SchemaLog,
    /// The versions of the two logs at the last comparison.
    compared_versions: Option<[(Uuid, i64); 2]>,
    /// When a merge last had nothing left to write, unless a log has changed since.
    merged_at: Option<Instant>,
    status: watch::Sender<SchemaStatus>,
}

impl SchemaTask {
    async fn run(mut self) {
        loop {
            let error = self.compare_and_merge().await.err();

            // A merged schema should arrive soon after the first record that refers to it.
            let pause = match &error {
                Some(_) => RETRY_BACKOFF,
                None if self.is_merging.get() => self.config.sync_interval.min(RETRY_BACKOFF) / 4,
                None => self.config.sync_interval.min(LOCAL_TIMEOUT),
            };

            self.status.send_modify(|status| status.error = error);
            tokio::time::sleep(pause).await;
        }
    }

    /// Reads both registries and publishes their comparison, and merges the source's schemas if that is due.
    async fn compare_and_merge(&mut self) -> Result<(), MirrorError> {
        self.local_log.catch_up(&self.local_client).await?;

        let is_readable = self.read_source_log().await?;
        if !is_readable {
            self.compared_versions = None;
            self.publish(None);
            return Ok(());
        }

        self.compare();

        let is_due = self
            .merged_at
            .is_none_or(|time| time.elapsed() >= REMERGE_INTERVAL);
        if self.is_merging.get() && is_due {
            self.merge().await?;
        }
        Ok(())
    }

    /// Reads the source's new schemas. Returns false if the mirror may not read them. An error drops the connection.
    async fn read_source_log(&mut self) -> Result<bool, MirrorError> {
        let source = match self.source.take() {
            Some(source) => source,
            None => {
                let cluster_id = Some(&*self.mirror.source_cluster_id);
                self.manager
                    .connect_to_source(&self.config, cluster_id)
                    .await?
            }
        };
        let read = self.source_log.catch_up(&source.client).await;

        // The address may lead to another cluster by now.
        if let Err(error) = source.check_id() {
            self.source_log = SchemaLog::default();
            return Err(error);
        }

        let is_readable = match read {
            Ok(()) => true,
            Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => false,
            Err(error) => return Err(error.into()),
        };
        self.source = Some(source);
        Ok(is_readable)
    }

    fn compare(&mut self) {
        let versions = Some([self.source_log.version(), self.local_log.version()]);
        if versions == self.compared_versions {
            return;
        }
        self.compared_versions = versions;
        self.merged_at = None;

        let mut conflicts = compare_registries(&self.source_log.state, &self.local_log.state);
        conflicts.retain(|_, difference| matches!(difference, SubjectDifference::Conflict(_)));

        self.publish(Some(conflicts));
    }

    fn publish(&self, conflicts: Option<BTreeMap<String, SubjectDifference>>) {
        let comparison = Comparison {
            has_local_records: self.local_log.has_records(),
            has_separate_ranges: self.local_log.state.id_range()
                != self.source_log.state.id_range(),
            conflicts,
        };

        self.status
            .send_modify(|status| status.comparison = Some(Rc::new(comparison)));
    }

    /// Writes the source's schemas that this cluster lacks in one transaction, or as many of them as fit in one.
    async fn merge(&mut self) -> Result<(), client::Error> {
        // Creating the producer fences the registries, so first check that there is anything to write.
        if self.plan_merge().is_empty() {
            self.merged_at = Some(Instant::now());
            return Ok(());
        }

        let topic = StateTopic::new(self.local_client.clone(), SCHEMAS_TOPIC);
        topic.create_if_missing().await?;

        let producer =
            Producer::new(self.local_client.clone(), registry_producer_options()).await?;

        // From here on, a write by a registry fails this transaction.
        self.local_log.catch_up(&self.local_client).await?;
        let mut records = self.plan_merge();
        records.truncate(MAX_RECORDS_PER_TRANSACTION);
        if records.is_empty() {
            return Ok(());
        }

        producer.begin_transaction()?;
        for record in &records {
            let record = ProducerRecord {
                partition: Some(0),
                key: Some(record.key.as_bytes()),
                value: record.value.as_deref().map(str::as_bytes),
                timestamp_ms: Some(self.manager.now()),
                ..ProducerRecord::default()
            };
            // The commit fails if a record does.
            let _delivery = producer.send(SCHEMAS_TOPIC, &record).await?;
        }
        producer.commit().await?;

        let mirror = &self.mirror.name;
        tracing::info!(
            mirror,
            records = records.len(),
            "merged the source's schemas"
        );
        Ok(())
    }

    fn plan_merge(&self) -> Vec<Record> {
        let image = self.manager.replicas.context.image();
        let owner_of = |subject: &str| subject_owner(&image, &self.mirror.name, subject);

        let local = &self.local_log.state;
        local.plan_merge(&self.source_log.state, &owner_of, self.mirror.id.0)
    }
}

/// Returns the options of a producer that fences the registries, because it has their transactional ID.
fn registry_producer_options() -> ProducerOptions {
    ProducerOptions {
        linger: Duration::ZERO,
        delivery_timeout: TRANSACTION_TIMEOUT,
        transactional: Some(TransactionOptions {
            id: TRANSACTIONAL_ID.to_owned(),
            timeout: TRANSACTION_TIMEOUT,
        }),
        ..ProducerOptions::default()
    }
}
