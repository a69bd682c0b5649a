//! Cutovers of some topics, while the mirror continues with the others.

use super::{assert_rejected, mirrored_pair};
use crate::cluster::produce;
use crate::cluster::transactions::transactional_producer;
use client::MirrorChange;
use protocol::messages::describe_mirrors_response::MirrorProgress;
use protocol::mirror::CutoverKind;
use types::ErrorCode;

pub(super) fn cutover_of(kind: CutoverKind, topics: &[&str]) -> MirrorChange {
    MirrorChange::CutoverTopics(kind, topics.iter().map(|name| (*name).to_owned()).collect())
}

pub(super) fn is_writable(progress: &MirrorProgress<'_>, topic: &str) -> bool {
    let mut departed = progress
        .topics
        .iter()
        .filter(|one| !one.earlier_cutover.is_empty());

    departed.any(|one| one.name == topic && one.partitions[0].state == "stopped")
}

#[tokio::test]
async fn topics_are_cut_over_one_at_a_time() {
    let (mut source, mut destination) = mirrored_pair("mirror-by-topic", 1).await;
    source.commit("reader", 7).await;
    for topic in ["debits", "credits", "rest"] {
        source.create_with(topic, 0..1).await;
        destination.wait_for_offset(topic, 1).await;
    }

    // An open transaction in other topics does not delay a promotion.
    let producer = transactional_producer(&source.client).await;
    producer.begin_transaction().unwrap();
    produce(&producer, "debits", 1..2).await;
    produce(&producer, "credits", 1..2).await;

    destination
        .change(cutover_of(CutoverKind::Promotion, &["t"]))
        .await;
    destination
        .wait_for(|progress| is_writable(progress, "t"))
        .await;
    assert_eq!(destination.committed("reader").await.unwrap().offset, 7);

    // The mirror never takes the topic or its offsets back, also after a restart.
    destination.produce("t", 10..12).await;
    source.produce("t", 50..55).await;
    source.commit("reader", 15).await;
    destination.cluster.kill(1).await;
    destination.cluster.start_node(1);

    source.produce("rest", 1..5).await;
    destination.wait_for_offset("rest", 5).await;
    let progress = destination
        .wait_for(|progress| progress.state == "mirroring")
        .await;
    assert_eq!(progress.problems, [""; 0]);
    assert_eq!(destination.committed("reader").await.unwrap().offset, 7);
    destination.assert_values("t", 0..12).await;

    let again = cutover_of(CutoverKind::Promotion, &["t"]);
    let result = destination.admin.alter_mirror("m", &again).await;
    assert_rejected(result, ErrorCode::InvalidRequest, "already been cut over");

    // A failover does not split the transaction, and aborts it in both of its topics.
    source.cluster.kill(1).await;
    destination
        .change(cutover_of(CutoverKind::RecoveryPoint, &["debits"]))
        .await;
    destination
        .wait_for(|progress| {
            progress
                .waiting_for
                .iter()
                .any(|one| one.contains("Add credits to --topics"))
        })
        .await;

    destination
        .change(cutover_of(
            CutoverKind::RecoveryPoint,
            &["debits", "credits"],
        ))
        .await;
    for topic in ["debits", "credits"] {
        destination
            .wait_for(|progress| is_writable(progress, topic))
            .await;
        destination.produce(topic, 2..3).await;
    }
    assert_eq!(
        destination
            .admin
            .describe_topic_config(&["rest"], "thalweg.mirror.name")
            .await
            .unwrap()["rest"],
        "m"
    );

    destination.cut_over(CutoverKind::RecentRecoveryPoint).await;
    destination.produce("rest", 5..6).await;
    destination.assert_values("rest", 0..6).await;
}
