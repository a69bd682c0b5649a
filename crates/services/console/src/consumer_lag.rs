//! Loads the lag of groups for a user, and caches what is expensive to compute. See [`admin_tools::lag`].

use crate::response::HttpError;
use crate::snapshots::LagsByGroup;
use crate::{UserContext, timestamps};
use admin_tools::lag::{self, Lag, LagReport};
use client::ListedGroup;
use std::sync::Arc;
use tokio::time::{Duration, Instant};

/// How long to cache the lag summaries that are computed from committed offsets and log end offsets.
const CACHE_TTL: Duration = Duration::from_secs(15);

/// Returns all groups with their lag. Uses the coordinator's last sample if there is one, and otherwise computes the
/// lag from offsets. That is `None` for a group without committed offsets.
pub(crate) async fn list_groups_with_lag(
    ctx: &UserContext,
) -> Result<Vec<(ListedGroup, Option<LagReport>)>, HttpError> {
    let groups = ctx.admin.list_groups_with_lag(&[], &[], true).await?;
    let unreported: Vec<&ListedGroup> = groups.iter().filter(|group| group.lag.is_none()).collect();
    let computed = cached_or_computed_summaries(ctx, &unreported).await?;

    let mut with_lag = Vec::new();
    for mut group in groups {
        let lag = match group.lag.take() {
            Some(json) => Some(LagReport::parse(json.as_bytes(), &group.state)?),
            None => computed.get(&group.id).cloned().flatten(),
        };
        with_lag.push((group, lag));
    }
    Ok(with_lag)
}

/// Sums the lags of groups. If none of them consumes anything, the total is 0.
pub(crate) fn total_of_groups(lags: impl Iterator<Item = Lag>) -> Lag {
    let mut total: Lag = lags.sum();
    if total.unreachable == 0 {
        total.records.get_or_insert(0);
    }
    total
}

/// Returns the cached summaries if they are recent and include all `groups`. Otherwise computes and caches new ones.
async fn cached_or_computed_summaries(
    ctx: &UserContext,
    groups: &[&ListedGroup],
) -> Result<Arc<LagsByGroup>, HttpError> {
    let oldest = ctx.snapshot_expiry.oldest_usable(CACHE_TTL);
    let cached = ctx.lag_cache.lock().clone();
    if let Some((loaded_at, lags)) = cached {
        let is_recent = oldest.is_none_or(|oldest| loaded_at >= oldest);
        if is_recent && groups.iter().all(|group| lags.contains_key(&group.id)) {
            return Ok(lags);
        }
    }

    let started_at = Instant::now();
    let lags = Arc::new(lag::summaries_from_offsets(&ctx.admin, groups, timestamps::now_ms).await?);
    *ctx.lag_cache.lock() = Some((started_at, Arc::clone(&lags)));
    Ok(lags)
}
