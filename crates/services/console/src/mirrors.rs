//! Endpoints of the Mirrors page, which is read-only.

use crate::UserContext;
use crate::caller::Caller;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use admin_tools::{MirrorReport, MirrorTotals};
use axum::extract::Path;
use client::protocol::messages::describe_mirrors_response::DescribedMirror;
use client::{Error, ErrorCode};
use config::{MirrorConfig, NameFilter};
use serde::Serialize;
use std::borrow::Cow;
use std::collections::BTreeMap;

#[derive(Serialize)]
struct MirrorList<'a> {
    mirrors: Vec<MirrorSummary<'a>>,
}

#[derive(Serialize)]
struct MirrorSummary<'a> {
    name: &'a str,
    state: &'a str,
    source: &'a str,
    progress: Option<ProgressSummary<'a>>,
}

#[derive(Serialize)]
struct ProgressSummary<'a> {
    topic_count: usize,
    #[serde(flatten)]
    totals: MirrorTotals,
    problems: &'a [Cow<'a, str>],
}

/// Lists the mirrors with their totals, so the size of the response does not depend on their partitions.
pub(crate) async fn list_mirrors(Caller { ctx, .. }: Caller) -> HandlerResult {
    let described = ctx.admin.describe_mirrors(None).await?;
    let mirrors = described.iter().map(summarize).collect();
    Ok(ok_json_response(&MirrorList { mirrors }))
}

pub(crate) async fn get_mirror(
    Caller { ctx, .. }: Caller,
    Path(name): Path<String>,
) -> HandlerResult {
    let mirror = ctx.admin.describe_mirrors(Some(&name)).await?.pop();
    let mirror =
        mirror.ok_or_else(|| HttpError::new(404, format!("mirror {name} does not exist")))?;
    Ok(ok_json_response(&MirrorReport::new(&mirror)))
}

/// Returns the topic configs that a mirror copies from its source, or `None` if the user cannot see the mirror.
pub(crate) async fn copied_configs(
    ctx: &UserContext,
    name: &str,
) -> Result<Option<NameFilter>, Error> {
    let mirror = match ctx.admin.describe_mirrors(Some(name)).await {
        Err(error) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => None,
        mirrors => mirrors?.pop(),
    };
    let Some(mirror) = mirror else {
        return Ok(None);
    };

    let mut settings = BTreeMap::new();
    for setting in mirror.settings {
        // Newer brokers may have settings that this version would reject.
        if config::is_mirror_setting(&setting.name)
            && let Some(value) = setting.value
        {
            settings.insert(setting.name.into_owned(), value.into_owned());
        }
    }

    let config = MirrorConfig::parse(&settings)
        .map_err(|error| Error::Invalid(format!("mirror {name}: {error}")))?;
    Ok(Some(config.topic_configs))
}

fn summarize<'a>(mirror: &'a DescribedMirror<'_>) -> MirrorSummary<'a> {
    let progress = mirror.progress.as_ref().map(|progress| ProgressSummary {
        topic_count: progress.topics.len(),
        totals: MirrorTotals::of_mirror(progress),
        problems: &progress.problems,
    });

    MirrorSummary {
        name: &mirror.name,
        state: &mirror.state,
        source: mirror.source(),
        progress,
    }
}
