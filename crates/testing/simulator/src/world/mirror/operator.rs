//! The operator, who creates, pauses and ends a mirror through the admin client.

use super::Cluster;
use super::workload::{Journal, UNCLEAN, allow};
use crate::application::retry_until_ok;
use client::{Admin, Error, MirrorChange, Producer, ProducerOptions, ProducerRecord};
use protocol::messages::describe_mirrors_response::MirrorProgress;
use protocol::mirror::{CutoverKind, MirrorPartitionState, MirrorState};
use std::cell::RefCell;
use std::collections::BTreeSet;
use tokio::time::{Duration, Instant, sleep};
use types::{ErrorCode, SeededRng};

pub(super) const MIRROR_NAME: &str = "mirror";
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often the operator checks a cutover of some topics before canceling it.
const MAX_SELECTION_POLLS: usize = 60;

/// Creates the mirror. Then pauses it occasionally and tries to write to its topics, until there is a violation.
pub(super) async fn supervise(
    admin: &Admin,
    destination: Cluster,
    is_failback: bool,
    mut rng: SeededRng,
    last_seen: &RefCell<MirrorProgress<'static>>,
    journal: &RefCell<Journal>,
) -> Result<(), String> {
    let failback = match (is_failback, destination) {
        (false, _) => "false",
        (true, Cluster::Primary) => "true",
        (true, Cluster::Standby) => "discard-cutover",
    };
    let excluded_configs = if journal.borrow().delays_tiering && !is_failback {
        r"remote\.storage\.enable,local\.retention\..*"
    } else {
        ""
    };
    let settings = [
        ("topic.properties.exclude", excluded_configs.to_owned()),
        ("bootstrap.servers", destination.other().bootstrap()),
        ("failback", failback.to_owned()),
        ("sync.interval.ms", (50 + rng.below(500)).to_string()),
        ("request.timeout.ms", "2000".to_owned()),
        // A failover or a new leader can undo a deletion of records on one cluster only. The checks know which
        // records the workload has deleted. They also compare the groups, about which a failback would ask.
        (
            "differences.accepted",
            format!("log-starts:{},groups:.*", super::workload::ORDERS),
        ),
    ];
    let create = MirrorChange::Create(
        settings
            .map(|(name, value)| (name.to_owned(), value))
            .into(),
    );
    retry_until_ok(async || {
        allow(
            admin.alter_mirror(MIRROR_NAME, &create).await,
            ErrorCode::DuplicateResource,
        )
    })
    .await;
    loop {
        let progress = next_progress(admin, is_failback, last_seen).await?;
        let chosen = progress.partitions().nth(rng.below(40) as usize);
        if let Some((topic, one)) =
            chosen.filter(|(_, one)| one.state == MirrorPartitionState::Mirroring.name())
        {
            let Err(error) = write(admin, topic, one.partition_index).await else {
                return Err(format!(
                    "{topic}-{} accepted a write while it was mirrored",
                    one.partition_index
                ));
            };
            journal.borrow_mut().rejected_writes +=
                u64::from(error.code() == Some(ErrorCode::PolicyViolation));
        } else if rng.below(60) == 0 && !journal.borrow().forbids_pauses {
            retry_until_ok(async || admin.alter_mirror(MIRROR_NAME, &MirrorChange::Pause).await)
                .await;
            sleep(Duration::from_millis(rng.below(2_000))).await;
            retry_until_ok(async || admin.alter_mirror(MIRROR_NAME, &MirrorChange::Resume).await)
                .await;
        }
    }
}

async fn write(admin: &Admin, topic: &str, partition: i32) -> Result<(), Error> {
    let options = ProducerOptions {
        idempotent: false,
        delivery_timeout: super::CLIENT_TIMEOUT,
        ..Default::default()
    };
    let producer = Producer::new(admin.client().clone(), options).await?;
    let record = ProducerRecord {
        partition: Some(partition),
        key: Some(&[0]),
        timestamp_ms: Some(1),
        ..Default::default()
    };
    producer.send(topic, &record).await?.wait().await.map(drop)
}

/// Waits for a recovery point that is later than this call.
pub(super) async fn await_recovery_point(admin: &Admin, is_failback: bool) -> Result<(), String> {
    let last_seen = RefCell::default();
    let started_at = Instant::now();

    // The coordinator's wall clock may jump, so compare the point's age instead of its time.
    loop {
        let waited_ms = started_at.elapsed().as_millis() as i64;
        let progress = next_progress(admin, is_failback, &last_seen).await?;

        let age_ms = progress.time - progress.recovery_point_time;
        if progress.recovery_point_time >= 0 && age_ms < waited_ms {
            return Ok(());
        }
    }
}

/// Requests a cutover of some topics, and waits until they have left the mirror or it is clear that they cannot.
///
/// A promotion takes the topic at index `choice`, and those linked to it. A failover takes all topics, because the
/// mirror may not have seen a transaction that links two of them.
pub(super) async fn cut_over_by_topic(
    admin: &Admin,
    kind: CutoverKind,
    choice: usize,
    is_failback: bool,
    last_seen: &RefCell<MirrorProgress<'static>>,
) -> Result<(), String> {
    let progress = next_progress(admin, is_failback, last_seen).await?;
    let mut selection: BTreeSet<String> = progress
        .topics
        .iter()
        .map(|topic| topic.name.to_string())
        .collect();

    if kind == CutoverKind::Promotion {
        selection = linked_topics(&progress, choice);
    } else if progress.recovery_point_time < 0 {
        return Ok(());
    }

    let change = MirrorChange::CutoverTopics(kind, selection);
    retry_until_ok(async || {
        allow(
            admin.alter_mirror(MIRROR_NAME, &change).await,
            ErrorCode::InvalidRequest,
        )
    })
    .await;

    for _ in 0..MAX_SELECTION_POLLS {
        let progress = next_progress(admin, is_failback, last_seen).await?;
        if progress.current_topics().count() < progress.topics.len() {
            return Ok(());
        }
    }

    retry_until_ok(async || admin.alter_mirror(MIRROR_NAME, &MirrorChange::Resume).await).await;
    Ok(())
}

/// Returns one topic, and all those that a promotion must take with it.
fn linked_topics(progress: &MirrorProgress<'_>, choice: usize) -> BTreeSet<String> {
    let chosen = progress.topics.iter().cycle().nth(choice);
    let mut selection: BTreeSet<String> =
        chosen.iter().map(|topic| topic.name.to_string()).collect();

    loop {
        let mut links = progress.topic_links.iter();
        match links.find(|link| link.refusal(&selection, CutoverKind::Promotion).is_some()) {
            Some(split) => selection.extend(split.topics.iter().map(ToString::to_string)),
            None => return selection,
        }
    }
}

/// Requests a cutover and waits for it. Leaves its report in `last_seen`.
pub(super) async fn cut_over(
    admin: &Admin,
    kind: CutoverKind,
    is_failback: bool,
    last_seen: &RefCell<MirrorProgress<'static>>,
) -> Result<(), String> {
    loop {
        let progress = next_progress(admin, is_failback, last_seen).await?;
        let kind = match MirrorState::from_name(&progress.state)
            .ok_or("the mirror has an unknown state")?
        {
            MirrorState::Mirroring | MirrorState::Paused => kind,
            MirrorState::FailingOver
                if progress
                    .waiting_for
                    .iter()
                    .any(|one| one.contains("no recovery point")) =>
            {
                CutoverKind::DiscardAll
            }
            MirrorState::Promoting | MirrorState::FailingOver | MirrorState::Stopping => continue,
            MirrorState::Promoted | MirrorState::FailedOver => return Ok(()),
        };
        // The controller rejects a repeated request once the mirror is stopping.
        let change = MirrorChange::Cutover(kind);
        retry_until_ok(async || {
            allow(
                admin.alter_mirror(MIRROR_NAME, &change).await,
                ErrorCode::InvalidRequest,
            )
        })
        .await;
        // A request interrupts the coordinator, whose progress shows the old state until it has completed a cycle.
        for _ in 0..20 {
            if next_progress(admin, is_failback, last_seen).await?.state != progress.state {
                break;
            }
        }
    }
}

/// Waits for the coordinator to describe the mirror. Fails if a partition needs an operator, unless the mirror would
/// have to truncate records that only tiered storage has. The operator then deletes the topic, as the error advises.
async fn next_progress(
    admin: &Admin,
    is_failback: bool,
    last_seen: &RefCell<MirrorProgress<'static>>,
) -> Result<MirrorProgress<'static>, String> {
    loop {
        sleep(POLL_INTERVAL).await;
        let mut described =
            retry_until_ok(async || admin.describe_mirrors(Some(MIRROR_NAME)).await).await;
        let Some(progress) = described.pop().and_then(|mirror| mirror.progress) else {
            continue;
        };

        let failed = progress
            .partitions()
            .find(|(_, one)| one.state == MirrorPartitionState::Failed.name());
        let Some((topic, partition)) = failed else {
            last_seen.replace(progress.clone());
            return Ok(progress);
        };

        let may_have_diverged = is_failback || topic == UNCLEAN;
        if !may_have_diverged || !partition.reason.contains("in tiered storage") {
            return Err(format!(
                "the mirror has stopped {topic}-{}: {}",
                partition.partition_index, partition.reason
            ));
        }
        delete_if_tiered(admin, topic).await;
    }
}

/// Deletes `topic` if it is tiered. The progress may still describe a predecessor that was deleted.
async fn delete_if_tiered(admin: &Admin, topic: &str) {
    const TIERED_CONFIG: &str = "remote.storage.enable";

    retry_until_ok(async || {
        let values = admin.describe_topic_config(&[topic], TIERED_CONFIG).await?;
        if values.get(topic).is_none_or(|value| value != "true") {
            return Ok(());
        }
        allow(
            admin.delete_topic(topic).await,
            ErrorCode::UnknownTopicOrPartition,
        )
    })
    .await;
}

/// Deletes the finished mirror, and the topics with partitions that it never had, as a failback demands.
pub(super) async fn prepare_failback(
    admin: &Admin,
    report: &MirrorProgress<'_>,
) -> Result<(), Error> {
    let delete = MirrorChange::Delete {
        delete_topics: false,
    };
    allow(
        admin.alter_mirror(MIRROR_NAME, &delete).await,
        ErrorCode::ResourceNotFound,
    )?;
    for topic in admin
        .list_topics()
        .await?
        .iter()
        .filter(|topic| !topic.name.starts_with("__"))
    {
        if report
            .partitions()
            .filter(|(name, _)| *name == topic.name)
            .count()
            < topic.partitions.len()
        {
            admin.delete_topic(&topic.name).await?;
        }
    }
    Ok(())
}
