//! Verification, and the sources that a mirror cannot take at their word.

use super::{
    AUTHORIZER, FIRST_SEGMENT, NO_RETENTION, NO_ROLLING, Site, assert_rejected, mirrored_pair,
};
use crate::cluster::nodes::{Cluster, QuorumLayout, SINGLE_NODE_CONFIGS, features_at, wait_until};
use crate::cluster::{create, set_config};
use client::acl::{Acl, AclFilter};
use client::{ConfigResource, Isolation, MirrorChange};
use metadata::MetadataVersion;
use protocol::messages::verify_mirror_response::VerifyMirrorResponse;
use protocol::mirror::CutoverKind;
use types::ErrorCode;

const FREQUENT_RETENTION: (&str, &str) = ("log.retention.check.interval.ms", "50");
const RARE_RETENTION: (&str, &str) = ("log.retention.check.interval.ms", "3600000");

impl Site {
    pub(super) async fn verify(&self) -> VerifyMirrorResponse<'static> {
        let report = self.admin.verify_mirror("m", &[]).await;

        report.expect("the mirror should be verified")
    }

    async fn log_start(&self, topic: &str) -> i64 {
        let range = self
            .client
            .offset_range(topic, 0, Isolation::ReadUncommitted);

        range.await.expect("the leader should respond").0
    }

    /// Waits until retention has run, by letting it delete the records of the new `topic`.
    async fn wait_for_retention(&self, topic: &str) {
        let created = create(&self.client, topic, &[("retention.ms", "1")]).await;
        created.expect("the topic should be created");

        // The first pass may have reached the other topics before this call.
        for end in [1, 2] {
            self.produce(topic, 0..1).await;
            wait_until("retention has run", async || {
                self.log_start(topic).await == end
            })
            .await;
        }
    }
}

/// Returns the check and the name of each difference.
pub(super) fn differences(report: &VerifyMirrorResponse<'_>) -> Vec<String> {
    let findings = report.findings.iter().filter(|one| one.is_difference);

    findings
        .map(|one| format!("{}:{}", one.check, one.name))
        .collect()
}

#[tokio::test]
async fn verification_finds_what_the_mirror_has_not_copied_before_and_after_a_cutover() {
    let (source, destination) = mirrored_pair("mirror-verify", 1).await;
    source.commit("g", 5).await;
    destination.wait_for_commit("g", 5).await;

    let report = destination.verify().await;
    assert_eq!(report.findings, []);
    let checksums = destination
        .admin
        .verify_mirror_checksums("m", &report.ranges);
    let checksums = checksums.await.unwrap();
    assert!(checksums.checks[0].compared > 0 && checksums.findings.is_empty());

    let unknown = destination
        .admin
        .verify_mirror("m", &["typo".to_owned()])
        .await;
    assert_rejected(unknown, ErrorCode::InvalidRequest, "topic named typo");

    destination.pause().await;
    source.produce("t", 10..12).await;
    source.commit("g", 8).await;
    source.create_with("new", 0..1).await;
    let topic = ConfigResource::Topic("t".to_owned());
    let changed = set_config(&source.client, &topic, "max.message.bytes", Some("5000"));
    changed.await.unwrap();
    assert_eq!(
        differences(&destination.verify().await),
        ["topics:new", "log-ends:t", "configs:t", "groups:g"]
    );

    destination.cut_over(CutoverKind::Promotion).await;
    destination.produce("t", 100..110).await;
    assert_eq!(destination.verify().await.findings, []);

    source.produce("t", 12..13).await;
    let report = destination.verify().await;
    assert_eq!(differences(&report), ["log-ends:t"]);
    assert!(report.findings[0].message.contains("offsets 12 to 12"));

    source.cluster.corrupt_byte(1, FIRST_SEGMENT, 65);
    let checksums = destination
        .admin
        .verify_mirror_checksums("m", &report.ranges);
    assert_eq!(differences(&checksums.await.unwrap()), ["checksums:t"]);
}

/// Regression test: the destination's retention deleted records that the source kept, and the promotion reported that
/// nothing was missing.
#[tokio::test]
async fn promotion_does_not_leave_the_oldest_records_behind_unasked() {
    let source = Site::source("mirror-oldest", 1, &[RARE_RETENTION]).await;
    let destination = Site::destination("mirror-oldest", 1, &[FREQUENT_RETENTION]).await;
    create(&source.client, "t", &[("retention.ms", "1")])
        .await
        .unwrap();
    source.produce("t", 0..10).await;

    destination.mirror_from(&source, &[]).await;
    destination.wait_for_offset("t", 10).await;
    destination.wait_for_retention("first").await;
    assert_eq!(destination.log_start("t").await, 0);

    // A paused mirror does not update the topic's configs, so the copied retention must stay without effect.
    destination.pause().await;
    destination.set("standby.retention.ms", "-1").await;
    destination.wait_for_retention("expiring").await;
    assert_eq!(destination.log_start("t").await, 0);

    destination.set("standby.retention.ms", "0").await;
    destination.change(MirrorChange::Resume).await;
    destination
        .set("topic.properties.exclude", "retention.ms")
        .await;
    destination
        .wait_for(|progress| progress.missing_oldest() == 10)
        .await;

    let has_only_expired_records = differences(&destination.verify().await).is_empty();
    assert!(has_only_expired_records);
    let topic = ConfigResource::Topic("t".to_owned());
    set_config(&source.client, &topic, "retention.ms", Some("-1"))
        .await
        .unwrap();

    destination
        .change(MirrorChange::Cutover(CutoverKind::Promotion))
        .await;
    destination
        .wait_for(|progress| {
            let mut reasons = progress.waiting_for.iter();
            reasons.any(|reason| reason.contains("t-0 lacks offsets 0 to 9"))
        })
        .await;

    destination
        .set("differences.accepted", "log-starts:t")
        .await;
    let promoted = destination
        .wait_for(|progress| progress.state == "promoted")
        .await;
    assert_eq!(promoted.missing_oldest(), 10);
}

#[tokio::test]
async fn topic_whose_configs_are_denied_keeps_all_records_until_the_operator_sets_them() {
    let open = [AUTHORIZER[0], ("allow.everyone.if.no.acl.found", "true")];
    let source = Site::source("mirror-denied", 1, &open).await;
    let short_retention = [FREQUENT_RETENTION, ("log.retention.ms", "1")];
    let destination = Site::destination("mirror-denied", 1, &short_retention).await;
    source.create_with("t", 0..10).await;

    let acl = |operation, permission| {
        Acl::from_codes([2, 3, operation, permission], "t", "User:*", "*").unwrap()
    };
    let group_acl = Acl::from_codes([3, 3, 2, 3], "g", "User:*", "*").unwrap();
    let allow_all_but_describe_configs = [acl(2, 3), acl(10, 2), group_acl];
    source
        .admin
        .create_acls(&allow_all_but_describe_configs)
        .await
        .unwrap();

    source.commit("g", 5).await;

    destination
        .mirror_from(&source, &[("acls.exclude", "topic:t")])
        .await;
    destination.wait_for_offset("t", 10).await;
    let progress = destination
        .wait_for(|progress| {
            progress
                .notes
                .iter()
                .any(|note| note.contains("denies DescribeConfigs"))
        })
        .await;
    assert!(progress.problems.is_empty(), "{progress:?}");

    // This cluster has no authorizer, so the group's ACL must not block a promotion.
    destination.wait_for_commit("g", 5).await;
    let report = destination.verify().await;
    assert!(differences(&report).is_empty(), "{report:?}");
    assert!(report.findings.iter().any(|one| one.check == "acls"));

    source.admin.delete_records("t", 0, 5).await.unwrap();
    source.produce("t", 10..11).await;
    destination.wait_for_offset("t", 11).await;
    destination.wait_for_retention("expiring").await;
    assert_eq!(destination.log_start("t").await, 0);

    // The log cannot have a gap, and must not restart after one by itself.
    destination.pause().await;
    source.produce("t", 11..20).await;
    source.admin.delete_records("t", 0, 20).await.unwrap();
    destination.change(MirrorChange::Resume).await;
    destination
        .wait_for_partition("t", |one| {
            one.state == "failed" && one.reason.contains("would remove offsets 0 to 10")
        })
        .await;
    destination.assert_values("t", 0..11).await;

    let topic = ConfigResource::Topic("t".to_owned());
    set_config(&destination.client, &topic, "retention.ms", Some("1"))
        .await
        .unwrap();

    // A changed setting ends the long backoff of a failed partition.
    destination.set("sync.interval.ms", "49").await;
    wait_until("the operator's retention applies", async || {
        destination.log_start("t").await == 20
    })
    .await;
    destination
        .wait_for(|progress| {
            let mut notes = progress.notes.iter();
            notes.any(|note| note.contains("applies the retention that it has on this cluster"))
        })
        .await;

    source
        .admin
        .delete_acls(&AclFilter::MATCH_ALL)
        .await
        .unwrap();
    wait_until("the configs follow again", async || {
        destination.topic_config("retention.ms").await == "-1"
    })
    .await;
}

#[tokio::test]
async fn other_cluster_with_the_same_id_is_mirrored() {
    let configs = [&SINGLE_NODE_CONFIGS[..], &[NO_ROLLING, NO_RETENTION]].concat();
    let features = features_at(MetadataVersion::LATEST);
    let mut twin = Cluster::format(
        "mirror-twin-source",
        1,
        QuorumLayout::Standalone,
        &configs,
        features,
    );
    twin.vary_seeds(1);
    twin.start_node(1);

    let source = Site::connect(twin).await;
    let destination = Site::destination("mirror-twin", 1, &[]).await;
    assert_eq!(
        source.client.metadata().cluster_id,
        destination.client.metadata().cluster_id
    );

    source.create_with("t", 0..10).await;
    destination.mirror_from(&source, &[]).await;
    destination.wait_for_offset("t", 10).await;

    let own_address = Some(destination.cluster.bootstrap_servers());
    let to_itself = MirrorChange::Alter([("bootstrap.servers".to_owned(), own_address)].into());
    let changed = destination.admin.alter_mirror("m", &to_itself).await;
    assert_rejected(changed, ErrorCode::InvalidConfig, "cannot mirror itself");
}
