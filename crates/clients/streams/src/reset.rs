//! Making an application begin anew: its group, its changelogs and its repartition topics go away.

use crate::error::Error;
use client::Admin;
use std::time::Duration;
use tokio::time::Instant;
use types::ErrorCode;

/// How long a group without members is waited for; it has 3 s by default (`group.initial.rebalance.delay.ms`).
const WAITING_MAX: Duration = Duration::from_secs(10);
const LOOK_PAUSE: Duration = Duration::from_millis(200);

/// The ends of the names of topics that an application makes, here and in Kafka Streams.
const SUFFIXES: [&str; 5] = [
    "-changelog",
    "-repartition",
    "-subscription-registration-topic",
    "-subscription-response-topic",
    crate::questions::SUFFIX,
];

/// The topics that an application has made.
///
/// # Errors
/// When no broker answers.
pub async fn internal_topics(admin: &Admin, application: &str) -> Result<Vec<String>, Error> {
    let topics = admin.list_topics().await?.into_iter().map(|topic| topic.name);
    let is_ours = |name: &String| {
        let rest = name.strip_prefix(application).and_then(|rest| rest.strip_prefix('-'));
        rest.is_some_and(|rest| SUFFIXES.iter().any(|suffix| rest.ends_with(suffix)))
    };
    Ok(topics.filter(is_ours).collect())
}

/// Deletes the offsets that an application has committed, and the topics that it has made. When it starts again it
/// reads its input from the beginning. State on disk of topics that are gone is not used any more.
///
/// # Errors
/// NON_EMPTY_GROUP while an instance runs, and then nothing is deleted.
pub async fn reset(admin: &Admin, application: &str) -> Result<(), Error> {
    let begun = Instant::now();
    while let Err(error) = admin.delete_group(application).await {
        match error.code() {
            Some(ErrorCode::GroupIdNotFound) => break,
            // A new group that its only member has left goes on to wait for others.
            Some(ErrorCode::NonEmptyGroup)
                if begun.elapsed() < WAITING_MAX
                    && admin.describe_group(application, false).await.is_ok_and(|group| group.members.is_empty()) =>
            {
                tokio::time::sleep(LOOK_PAUSE).await;
            }
            _ => return Err(error.into()),
        }
    }
    for topic in internal_topics(admin, application).await? {
        admin.delete_topic(&topic).await?;
    }
    Ok(())
}
