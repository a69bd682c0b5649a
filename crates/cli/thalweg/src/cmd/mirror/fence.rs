//! `thalweg mirror fence`. It changes one setting of the mirror, and waits until the coordinator has applied it.

use super::report::{NO_COORDINATOR, find_mirror, wait_for_progress};
use cli_common::options::ConnectionArgs;
use cli_common::output::{self, Failure, format_count};
use cli_common::signals::ShutdownSignals;
use client::{Admin, MirrorChange};
use config::AclFence;
use serde_json::json;
use std::collections::BTreeMap;

/// Adds `topics` to the fence, or all topics if there are none.
pub(super) async fn raise(
    admin: &Admin,
    name: &str,
    topics: Vec<String>,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    check_mirrored(admin, name, &topics, connection).await?;

    let before = requested_fence(admin, name).await?;
    let fence = match &before {
        AclFence::Topics(fenced) if !topics.is_empty() => {
            AclFence::Topics(fenced.iter().cloned().chain(topics).collect())
        }
        AclFence::Topics(_) | AclFence::All => AclFence::All,
    };

    // Catch signals before the request, so that Ctrl-C cannot leave the fence pending.
    let mut signals = ShutdownSignals::new()?;
    request_fence(admin, name, &fence).await?;
    if let Err(failure) = wait_for_fence(admin, name, &fence, connection, &mut signals).await {
        // Otherwise the ACLs would freeze later without anyone noticing.
        let outcome = match request_fence(admin, name, &before).await {
            Ok(()) => "was canceled",
            Err(_) => "is still pending",
        };
        return Err(Failure::msg(format!(
            "the fence of mirror {name} {outcome}, so do not revoke access at the source yet: {}",
            failure.into_message()
        )));
    }

    let sentence = format!(
        "fenced mirror {name}: the ACLs of {} no longer follow the source",
        describe(&fence)
    );
    print_fence(name, &fence, &sentence, connection)
}

/// Removes `topics` from the fence, or all topics if there are none.
pub(super) async fn lift(
    admin: &Admin,
    name: &str,
    topics: Vec<String>,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    let fence = match requested_fence(admin, name).await? {
        _ if topics.is_empty() => AclFence::NONE,
        AclFence::All => {
            return Err(Failure::msg(format!(
                "all topics of mirror {name} are fenced together; run --undo without --topics"
            )));
        }
        AclFence::Topics(mut fenced) => {
            if let Some(topic) = topics.iter().find(|topic| !fenced.contains(*topic)) {
                return Err(Failure::msg(format!(
                    "mirror {name} has not fenced topic {topic}"
                )));
            }
            fenced.retain(|topic| !topics.contains(topic));
            AclFence::Topics(fenced)
        }
    };

    let mut signals = ShutdownSignals::new()?;
    request_fence(admin, name, &fence).await?;
    if let Err(failure) = wait_for_fence(admin, name, &fence, connection, &mut signals).await {
        return Err(Failure::msg(format!(
            "the fence of mirror {name} will be lifted in the background: {}",
            failure.into_message()
        )));
    }

    let sentence = if fence == AclFence::NONE {
        format!("lifted the fence of mirror {name}: its ACLs follow the source again")
    } else {
        format!(
            "lifted the fence of mirror {name}, except for {}",
            describe(&fence)
        )
    };
    print_fence(name, &fence, &sentence, connection)
}

/// Fails for a topic that the mirror does not have, because a misspelled name would leave the real topic unfenced.
async fn check_mirrored(
    admin: &Admin,
    name: &str,
    topics: &[String],
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    find_mirror(admin, name).await?;

    let described = wait_for_progress(admin, name, |_| true);
    let described = tokio::time::timeout(connection.timeout(), described).await;
    let mirror = described.map_err(|_| Failure::msg(NO_COORDINATOR))??;
    let mirrored = mirror.progress.unwrap_or_default().topics;

    for topic in topics {
        let is_mirrored = mirrored.iter().any(|candidate| candidate.name == **topic);
        if !is_mirrored {
            return Err(Failure::msg(format!(
                "mirror {name} does not copy topic {topic}; `thalweg mirror describe {name}` lists its topics"
            )));
        }
    }
    Ok(())
}

async fn requested_fence(admin: &Admin, name: &str) -> Result<AclFence, Failure> {
    let settings = find_mirror(admin, name).await?.settings;
    let setting = settings
        .iter()
        .find(|setting| setting.name == AclFence::SETTING);
    let value = setting.and_then(|setting| setting.value.as_deref());

    AclFence::parse(value.unwrap_or_default()).map_err(|error| Failure::msg(error.to_string()))
}

async fn request_fence(admin: &Admin, name: &str, fence: &AclFence) -> Result<(), client::Error> {
    let value = (*fence != AclFence::NONE).then(|| fence.to_string());
    let change = MirrorChange::Alter(BTreeMap::from([(AclFence::SETTING.to_owned(), value)]));

    admin.alter_mirror(name, &change).await
}

/// Waits until `fence` has taken effect. After a timeout or a signal, fails with what it was waiting for.
async fn wait_for_fence(
    admin: &Admin,
    name: &str,
    fence: &AclFence,
    connection: &ConnectionArgs,
    signals: &mut ShutdownSignals,
) -> Result<(), Failure> {
    let expected = fence.to_string();
    let mut reason = NO_COORDINATOR.to_owned();

    let applied = wait_for_progress(admin, name, |progress| {
        reason = match progress.problems.first() {
            Some(problem) => problem.to_string(),
            None => "the mirror has not copied the source's ACLs yet".to_owned(),
        };
        progress.acl_fence == expected
    });
    tokio::select! {
        mirror = applied => return mirror.map(drop),
        () = tokio::time::sleep(connection.timeout()) => {}
        () = signals.next() => {}
    }

    Err(Failure::msg(reason))
}

fn describe(fence: &AclFence) -> String {
    match fence {
        AclFence::All => "all topics".to_owned(),
        AclFence::Topics(topics) => format_count(topics.len(), "topic"),
    }
}

fn print_fence(
    name: &str,
    fence: &AclFence,
    sentence: &str,
    connection: &ConnectionArgs,
) -> Result<(), Failure> {
    let topics = match fence {
        AclFence::All => json!(["*"]),
        AclFence::Topics(topics) => json!(topics),
    };

    output::print_result(
        connection.output,
        json!({ "name": name, "fenced_topics": topics }),
        sentence,
    )
}
