//! Holds a failback while this cluster has SCRAM users that its source lacks.
//!
//! Such a user may have been deleted there since the failover, and would get its access back. It may also never have
//! existed there, like the user of this cluster's brokers, and a deleted password cannot be recovered. The operator
//! therefore decides.

use super::MirrorTask;
use super::acls::incoming_topics;
use crate::cluster::Cluster;
use client::Admin;
use config::MirrorConfig;
use metadata::MetadataImage;
use protocol::messages::alter_mirror_topics_request::MirrorTopicChange;
use protocol::mirror::MirrorState;
use std::collections::BTreeSet;

impl MirrorTask {
    /// Reports the users that keep a failback from starting or from being promoted. If there are any, removes the
    /// `changes` that would copy records, and returns true.
    pub(super) async fn hold_failback_for_users(
        &mut self,
        source: &Cluster,
        changes: &mut Vec<MirrorTopicChange<'static>>,
    ) -> bool {
        let is_starting = self.core.stored.copied.is_failing_back;
        if !is_starting && self.mirror.state != MirrorState::Promoting {
            return false;
        }

        let image = self.manager.replicas.context.image();
        let problems = describe_local_users(&self.config, &image, source).await;
        if problems.is_empty() {
            return false;
        }

        let incoming = incoming_topics(changes);
        changes.retain(|change| !incoming.contains_key(&*change.name));
        self.messages.problems.extend(problems);
        true
    }
}

/// Returns a problem for each user that the source of a failback lacks, unless the operator has accepted that.
pub(super) async fn describe_local_users(
    config: &MirrorConfig,
    image: &MetadataImage,
    source: &Cluster,
) -> Vec<String> {
    if !config.is_failback || config.discards_cutover {
        return Vec::new();
    }

    let is_accepted = |user: &str| {
        config
            .accepted_differences
            .matches(&format!("users:{user}"))
    };
    let credentials = image.scram_credentials();
    let mut users: BTreeSet<&str> = credentials.map(|credential| &*credential.name).collect();
    users.retain(|user| !is_accepted(user));
    if users.is_empty() {
        return Vec::new();
    }

    match Admin::new(source.client.clone()).scram_iterations().await {
        Ok(at_source) => users.retain(|user| !at_source.contains_key(*user)),
        Err(error) => {
            return vec![format!(
                "the failback waits until it can compare the users of both clusters: {error}. Allow the mirror \
                 Describe on the source's cluster resource, or add users:.* to its differences.accepted"
            )];
        }
    }

    let describe = |user| {
        format!(
            "the failback waits because user {user} exists only on this cluster, and may have been deleted at the \
             source. Delete it here, or add users:{user} to the mirror's differences.accepted"
        )
    };
    users.into_iter().map(describe).collect()
}
