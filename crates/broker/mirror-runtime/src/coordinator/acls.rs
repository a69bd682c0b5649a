//! Copies the source's ACLs as [`AclPlanner`] decides, and keeps out the records that they would not protect.
//!
//! A fence takes effect in this order, so that it misses no earlier change and copies no later one:
//!
//! 1. The operator changes the setting.
//! 2. The mirror copies the ACLs once more, and then stores and publishes the fence.
//! 3. The operator sees that, and revokes access at the source.

use super::MirrorTask;
use crate::cluster::{Cluster, MirrorError};
use client::acl::{Acl, AclFilter, PatternFilter, Permission};
use client::{Admin, MirrorChange};
use config::{AclFence, MirrorConfig, keys};
use metadata::{MetadataImage, Mirror, TopicImage};
use mirror_coordinator::{AclPlan, AclPlanner, TopicRole, TopicRoles, acl_covers, local_acls};
use protocol::messages::alter_mirror_topics_request::MirrorTopicChange;
use protocol::mirror::{MirrorState, MirrorTopicAction};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use types::{ErrorCode, LeaderEpoch, Uuid};

const ACLS_PER_REQUEST: usize = 1_000;
const NO_AUTHORIZER: &str = "the source enforces ACLs, but this cluster has no authorizer";
const OPT_OUT_HINT: &str = "To mirror without ACLs, set acls.include to an empty value";

/// The result of the last comparison of the ACLs.
#[derive(Default)]
pub(super) struct AclSync {
    pub(super) problems: Vec<String>,
    pub(super) notes: Vec<String>,
    /// The topics that the mirror must not start to copy, because this cluster would not enforce their ACLs.
    withheld: BTreeSet<String>,
}

/// What the source says about its ACLs.
pub(super) enum SourceAcls {
    /// The source has no authorizer, or the operator does not want its ACLs.
    Ignored,
    /// The source has an authorizer, which denies the mirror its ACLs.
    Hidden,
    Listed(BTreeSet<Acl>),
}

impl SourceAcls {
    pub(super) async fn read(source: &Cluster, config: &MirrorConfig) -> Result<Self, MirrorError> {
        if config.acls.is_empty() {
            return Ok(SourceAcls::Ignored);
        }

        let admin = Admin::new(source.client.clone());
        let error = match admin.acls(&AclFilter::MATCH_ALL).await {
            Ok(acls) => return Ok(SourceAcls::Listed(acls.into_iter().collect())),
            Err(error) => error,
        };

        match error.code() {
            Some(ErrorCode::SecurityDisabled) => Ok(SourceAcls::Ignored),
            Some(ErrorCode::ClusterAuthorizationFailed) => Ok(SourceAcls::Hidden),
            _ if error.is_unsupported() => Ok(SourceAcls::Ignored),
            _ => Err(error.into()),
        }
    }
}

/// The topics that the mirror is about to start copying, each with the action that does so.
type IncomingTopics = BTreeMap<String, MirrorTopicAction>;

impl AclSync {
    /// Adds one problem for all withheld topics, if there are any.
    fn report_withheld_topics(&mut self) {
        let Some(first) = self.withheld.first() else {
            return;
        };

        let others = match self.withheld.len() - 1 {
            0 => String::new(),
            count => format!(", nor are {count} more"),
        };
        self.problems.push(format!(
            "topic {first} is not mirrored until its ACLs can be enforced here{others}"
        ));
    }
}

/// Returns the topics that `changes` create or attach.
pub(super) fn incoming_topics(changes: &[MirrorTopicChange<'_>]) -> IncomingTopics {
    let mut incoming = IncomingTopics::new();
    for change in changes {
        let action = MirrorTopicAction::from_name(&change.action);
        if let Some(action @ (MirrorTopicAction::Create | MirrorTopicAction::Attach)) = action {
            incoming.insert(change.name.to_string(), action);
        }
    }
    incoming
}

impl MirrorTask {
    /// Makes the local ACLs follow the source's, so that new topics are protected from the start. Removes the `changes`
    /// that would serve records without their ACLs.
    pub(super) async fn sync_acls(
        &mut self,
        source: &Cluster,
        changes: &mut Vec<MirrorTopicChange<'static>>,
    ) {
        let incoming = incoming_topics(changes);

        // Every incoming topic starts as withheld, so that an error in `copy_acls` cannot let it in unprotected.
        let mut sync = AclSync {
            withheld: incoming.keys().cloned().collect(),
            ..AclSync::default()
        };
        match self.copy_acls(source, &incoming, &mut sync).await {
            // A requested fence takes effect only after this last copy, so that it misses no earlier change.
            Ok(()) => {
                self.core.stored.acl_fence = self.config.acl_fence.to_string();
                if !self.is_taking_topics_over(changes) {
                    self.core.stored.copied.is_failing_back = false;
                }
            }
            Err(error) => sync
                .problems
                .insert(0, format!("cannot copy ACLs: {error}")),
        }

        sync.report_withheld_topics();
        changes.retain(|change| !sync.withheld.contains(&*change.name));
        self.acls = sync;
    }

    /// Returns whether an existing topic may still become part of the mirror.
    fn is_taking_topics_over(&self, changes: &[MirrorTopicChange<'_>]) -> bool {
        let image = self.manager.replicas.context.image();
        let mut links = image.mirrored_topics(&self.mirror.name);
        let reserves =
            |change: &MirrorTopicChange<'_>| change.action == MirrorTopicAction::Reserve.name();

        !self.core.stored.has_attached_topics
            || changes.iter().any(reserves)
            || links.any(|(_, link)| link.is_reserved)
    }

    /// Applies the changes that need no contact with the source: lifts fences, opens the topics once the operator has
    /// given up the ACLs, and deletes the copied ACLs that allow access to a name that a local topic has taken.
    pub(super) async fn revoke_acls_of_local_topics(
        &mut self,
        image: &MetadataImage,
    ) -> Result<(), MirrorError> {
        let fence = self.acl_fence()?.intersection(&self.config.acl_fence);
        self.core.stored.acl_fence = fence.to_string();

        if self.config.acls.is_empty() {
            self.close_only(&BTreeSet::new(), image).await?;
        }

        // A reserved topic may be about to be mirrored, or this node may not know yet that it is.
        let role_of = |name: &str| {
            let topic = image.topics().by_name(name)?;
            let link = image.mirror_link(topic.id());
            if link.is_some_and(|link| link.is_reserved) {
                return None;
            }
            Some(self.topic_role(topic, image, &Fences::new()))
        };
        let misdirected = AclPlanner::find_misdirected(&self.core.stored.copied, role_of);

        self.delete_copied_acls(&misdirected).await
    }

    /// Warns about the access that the `topics` of a cutover have recently lost.
    pub(super) fn report_revocations(&mut self, topics: &[&str]) {
        let local = local_acls(&self.manager.replicas.context.image());
        let warnings = self.core.stored.copied.revocation_warnings(&local, topics);

        self.core.stored.cutover_notes.extend(warnings);
    }

    /// Returns the fence that has taken effect.
    pub(super) fn acl_fence(&self) -> Result<AclFence, MirrorError> {
        parse_fence(&self.core.stored.acl_fence)
    }

    /// Returns the role of each topic, except for the internal ones that every cluster has.
    pub(super) fn topic_roles(&self, image: &MetadataImage) -> Result<TopicRoles, MirrorError> {
        // Another mirror may share ACLs with this one, so its fence applies as soon as it is requested.
        let mut fences = Fences::new();
        for mirror in image.mirrors() {
            let requested = mirror.settings.get(AclFence::SETTING);
            let fence = if mirror.id == self.mirror.id {
                self.acl_fence()?
            } else {
                parse_fence(requested.map_or("", String::as_str))?
            };
            fences.insert(mirror.name.clone(), (mirror, fence));
        }

        let mut roles = TopicRoles::new();
        for topic in image.topics().iter_from("".into()) {
            if !is_cluster_state(topic.name()) {
                let role = self.topic_role(topic, image, &fences);
                roles.insert(topic.name().to_string(), role);
            }
        }

        // An application that has moved may delete a topic and create it again, as when Kafka Streams is reset.
        for name in self.mirror.departed.keys() {
            roles.entry(name.clone()).or_insert(TopicRole::Promoted);
        }
        Ok(roles)
    }

    /// Returns how the ACLs of a local topic relate to the source's. `fences` has the fence of each mirror.
    fn topic_role(&self, topic: &TopicImage, image: &MetadataImage, fences: &Fences) -> TopicRole {
        let name = &**topic.name();
        if self.mirror.departed.contains_key(name) && image.mirror_of_topic(name).is_none() {
            return TopicRole::Promoted;
        }

        let link = image.mirror_link(topic.id());
        let Some(link) = link.filter(|link| !link.is_reserved) else {
            return TopicRole::Local;
        };

        let Some(owner) = link.mirror else {
            return role_of_released_topic(topic);
        };

        let is_fenced = fences.get(&owner).is_some_and(|(mirror, fence)| {
            fence.covers(name) || mirror.state_of(name) == MirrorState::Stopping
        });
        if is_fenced {
            TopicRole::Fenced
        } else if owner == self.mirror.name {
            TopicRole::Following
        } else {
            TopicRole::Local
        }
    }

    /// Copies the source's ACLs. Removes each topic from `sync.withheld` once it is certain that its ACLs are enforced
    /// or not wanted.
    async fn copy_acls(
        &mut self,
        source: &Cluster,
        incoming: &IncomingTopics,
        sync: &mut AclSync,
    ) -> Result<(), MirrorError> {
        let source_acls = SourceAcls::read(source, &self.config).await?;

        // The metadata must be newer than the source's ACLs, so that it has each fence that they depend on.
        let context = Arc::clone(&self.manager.replicas.context);
        let image = context.image();

        let (at_source, is_hidden) = match source_acls {
            SourceAcls::Listed(acls) => (acls, false),
            SourceAcls::Hidden => (BTreeSet::new(), true),
            SourceAcls::Ignored => {
                sync.withheld.clear();

                // While a source gets its authorizer, some of its brokers have none yet. The topics therefore stay
                // closed until the operator resumes the mirror.
                if self.mirror.state.is_fetching() {
                    self.close_only(&BTreeSet::new(), &image).await?;
                }
                return Ok(());
            }
        };
        let topics = self.topic_roles_with(incoming, &image)?;

        let planner = AclPlanner {
            config: &self.config,
            topics: &topics,
            local: &local_acls(&image),
            following_groups: &self.core.following_groups(&topics),
            others: &self.state_topic.other_mirrors(self.mirror.id, &image),
            now: self.manager.now(),
        };

        if !context.config.has_authorizer {
            let mut protected = BTreeSet::new();
            for (topic, link) in image.mirrored_topics(&self.mirror.name) {
                if !link.is_reserved && planner.needs_acls(topic.name(), &at_source) {
                    protected.insert(topic.id());
                }
            }

            if !protected.is_empty() {
                return Err(self.close_and_pause(&protected, &image).await);
            }
            self.close_only(&protected, &image).await?;
        }
        if is_hidden {
            let reason = "the mirror needs Describe on the source's cluster resource";
            return Err(format!("{reason}. {OPT_OUT_HINT}").into());
        }

        sync.withheld
            .retain(|topic| planner.needs_acls(topic, &at_source));
        if !context.config.has_authorizer {
            // A source without any ACL is not open: by default, it admits only its super users.
            if !sync.withheld.is_empty() {
                return Err(format!("{NO_AUTHORIZER}. {OPT_OUT_HINT}").into());
            }
            return Ok(());
        }

        let copied = &mut self.core.stored.copied;
        let plan = planner.plan(&at_source, copied);
        copied.defer_acls_of(|topic| {
            incoming.get(topic) == Some(&MirrorTopicAction::Attach)
                && image.mirror_of_topic(topic).is_none()
        });

        // The mirror changes only ACLs that it has recorded as copies, so that record must be stored first.
        self.store().await?;
        self.apply_acl_plan(plan, sync).await
    }

    /// Returns the role of each topic, where the `incoming` ones already follow the source. That includes the topics
    /// of a failback, whose leaders fetch the source's records as soon as the controller has accepted the change.
    fn topic_roles_with(
        &self,
        incoming: &IncomingTopics,
        image: &MetadataImage,
    ) -> Result<TopicRoles, MirrorError> {
        let mut topics = self.topic_roles(image)?;

        for name in incoming.keys() {
            topics.insert(name.clone(), TopicRole::Following);
        }
        Ok(topics)
    }

    /// Closes the `protected` topics to consumers, pauses the mirror, and returns the problem to report.
    async fn close_and_pause(
        &self,
        protected: &BTreeSet<Uuid>,
        image: &MetadataImage,
    ) -> MirrorError {
        // The pause comes last, because it interrupts this cycle. It must happen even if a topic stays open.
        let closed = self.close_only(protected, image).await;

        if self.mirror.state.is_fetching() {
            let admin = Admin::new(self.local.client.clone());
            if let Err(error) = admin
                .alter_mirror(&self.mirror.name, &MirrorChange::Pause)
                .await
            {
                return format!("{NO_AUTHORIZER}: {error}").into();
            }
        }

        match closed {
            Ok(()) => format!(
                "{NO_AUTHORIZER}, so the mirror has paused itself, and consumers cannot read its topics. \
                 {OPT_OUT_HINT}, and resume it"
            )
            .into(),
            Err(error) => format!("{NO_AUTHORIZER}, and its copy is still open: {error}").into(),
        }
    }

    /// Closes the `protected` topics on the brokers without an authorizer, and opens the mirror's other topics.
    async fn close_only(
        &self,
        protected: &BTreeSet<Uuid>,
        image: &MetadataImage,
    ) -> Result<(), MirrorError> {
        let mut changes = Vec::new();
        for (topic, link) in image.mirrored_topics(&self.mirror.name) {
            let action = match (link.needs_authorizer, protected.contains(&topic.id())) {
                (false, true) => MirrorTopicAction::Close,
                (true, false) => MirrorTopicAction::Open,
                (false, false) | (true, true) => continue,
            };

            changes.push(MirrorTopicChange {
                name: topic.name().to_string().into(),
                action: action.name().into(),
                topic_id: topic.id(),
                ..MirrorTopicChange::default()
            });
        }

        match self.change_topics(changes).await?.pop_first() {
            Some((topic, reason)) => Err(format!("topic {topic}: {reason}").into()),
            None => Ok(()),
        }
    }

    /// Returns why a failover must wait, if it would open a closed topic to everyone.
    pub(super) fn closed_topic_blocker(&self, image: &MetadataImage) -> Option<String> {
        if self.manager.replicas.context.config.has_authorizer {
            return None;
        }

        let mut topics = image.mirrored_topics(&self.mirror.name);
        let (topic, _) = topics.find(|(topic, link)| {
            link.needs_authorizer && self.mirror.is_cutting_over(topic.name())
        })?;
        Some(format!(
            "{NO_AUTHORIZER}, so anyone could read topic {}. To accept that, set acls.include to an empty value",
            topic.name()
        ))
    }

    /// Creates and deletes ACLs as planned. A topic stays in `sync.withheld` only if it lacks an ACL that protects it.
    /// Returns the first error of a creation only after the deletions have been applied.
    async fn apply_acl_plan(
        &mut self,
        plan: AclPlan,
        sync: &mut AclSync,
    ) -> Result<(), MirrorError> {
        sync.notes = plan.notes;
        sync.problems = plan.problems;

        let (rejected, first_error) = self.create_acls(&plan.create).await;

        self.delete_copied_acls(&plan.delete).await?;
        // Frozen topics need the replacements of these ACLs, so they stay if a creation has failed.
        if first_error.is_none() {
            self.delete_copied_acls(&plan.delete_after_creation).await?;
        }

        // With that config, even a missing grant can leave a topic open to everyone.
        let config = &self.manager.replicas.context.config;
        let is_open_by_default = config.get(keys::ALLOW_EVERYONE_IF_NO_ACL_FOUND);
        let mut missing = plan.refused;
        missing.extend(rejected);
        missing.retain(|acl| is_open_by_default || acl.permission == Permission::Deny);
        if first_error.is_some() {
            missing.extend(plan.delete_after_creation);
        }
        sync.withheld
            .retain(|topic| missing.iter().any(|acl| acl_covers(acl, topic)));

        match first_error {
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }

    /// Creates ACLs, and returns those of the requests that have failed, with the first error. An ACL that this cluster
    /// rejects must not delay the others, or the revocations.
    async fn create_acls(&self, acls: &[Acl]) -> (Vec<Acl>, Option<client::Error>) {
        let admin = Admin::new(self.local.client.clone());
        let mut rejected = Vec::new();
        let mut first_error = None;

        for chunk in acls.chunks(ACLS_PER_REQUEST) {
            if let Err(error) = admin.create_acls(chunk).await {
                rejected.extend_from_slice(chunk);
                first_error.get_or_insert(error);
            }
        }
        (rejected, first_error)
    }

    async fn delete_copied_acls(&mut self, acls: &[Acl]) -> Result<(), MirrorError> {
        let admin = Admin::new(self.local.client.clone());

        for acl in acls {
            admin.delete_acls(&exact_filter(acl)).await?;
            self.core.stored.copied.on_acl_deleted(acl);
        }
        Ok(())
    }
}

/// Returns the role of a topic whose link no longer names a mirror.
fn role_of_released_topic(topic: &TopicImage) -> TopicRole {
    // A topic that was only reserved has a link too, but never had the leader epochs of a mirrored one.
    let mut partitions = topic.partitions_from(0);
    let was_mirrored =
        partitions.any(|(_, partition)| partition.leader_epoch.0 >= LeaderEpoch::CLUSTER_GAP);

    if was_mirrored {
        TopicRole::Promoted
    } else {
        TopicRole::Local
    }
}

/// Each mirror with its fence, by name.
type Fences = BTreeMap<String, (Mirror, AclFence)>;

fn parse_fence(text: &str) -> Result<AclFence, MirrorError> {
    AclFence::parse(text).map_err(|error| format!("a stored fence is invalid: {error}").into())
}

fn exact_filter(acl: &Acl) -> AclFilter {
    AclFilter {
        resource_type: Some(acl.resource_type),
        name: Some(acl.name.clone()),
        pattern: PatternFilter::from_code(acl.pattern.code())
            .expect("each pattern type is a filter"),
        principal: Some(acl.principal.clone()),
        host: Some(acl.host.clone()),
        operation: Some(acl.operation),
        permission: Some(acl.permission),
    }
}

pub(super) fn is_cluster_state(topic: &str) -> bool {
    metadata::is_internal_topic(topic)
        || topic.starts_with("__thalweg")
        || [
            "__remote_log_metadata",
            "_thalweg_sql",
            "_thalweg_sql_status",
        ]
        .contains(&topic)
}

#[cfg(test)]
mod tests {
    use super::is_cluster_state;

    #[test]
    fn topics_that_every_cluster_creates_do_not_block_a_wildcard_acl() {
        for topic in ["__consumer_offsets", "__thalweg_group_lag", "_thalweg_sql"] {
            assert!(is_cluster_state(topic), "{topic}");
        }
        assert!(!is_cluster_state("_schemas"));
    }
}
