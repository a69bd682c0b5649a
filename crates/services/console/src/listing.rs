//! Caching, sorting and paging for the lists of topics and groups.
//!
//! Kafka's APIs return complete lists, so loading one takes time in proportion to the size of the cluster. Each user
//! therefore has snapshots, loaded with that user's client, and a request sorts a snapshot and returns one page of it.
//! The browser first accepts an older snapshot (`cached=true`), and then requests current data.

use crate::query::Query;
use crate::response::HttpError;
use parking_lot::Mutex;
use serde::Serialize;
use std::cmp::Ordering;
use std::sync::Arc;
use tokio::time::{Duration, Instant};

/// The maximum age of a snapshot that counts as current.
const CURRENT_AGE: Duration = Duration::from_secs(2);
/// The maximum age of a snapshot for a request with `cached=true`.
pub(crate) const MAX_CACHED_AGE: Duration = Duration::from_secs(300);
/// The time that brokers are given to learn of a change. A snapshot taken sooner after a change is not reused.
const PROPAGATION_TIME: Duration = Duration::from_millis(900);
const DEFAULT_PAGE_ROWS: usize = 50;
const MAX_PAGE_ROWS: usize = 500;

/// Decides which of a user's snapshots are still usable.
#[derive(Default)]
pub(crate) struct SnapshotExpiry {
    changed_at: Mutex<Option<Instant>>,
}

impl SnapshotExpiry {
    /// Expires all snapshots, so that users always see their own changes.
    pub(crate) fn invalidate(&self) {
        *self.changed_at.lock() = Some(Instant::now());
    }

    /// Returns the time of the oldest snapshot that may be used now, or `None` if any may be.
    pub(crate) fn oldest_usable(&self, max_age: Duration) -> Option<Instant> {
        let now = Instant::now();
        let age_limit = now.checked_sub(max_age);

        let changed_at = *self.changed_at.lock();
        let change_limit = changed_at.map(|changed_at| now.min(changed_at + PROPAGATION_TIME));

        age_limit.max(change_limit)
    }
}

/// A value and the time at which loading it started.
pub(crate) struct Snapshot<T> {
    pub(crate) at: Instant,
    pub(crate) value: T,
}

/// The latest snapshot of a value. Concurrent requests share one load.
pub(crate) struct Cache<T> {
    latest: Mutex<Option<Arc<Snapshot<T>>>>,
    loading: tokio::sync::Mutex<()>,
}

impl<T> Default for Cache<T> {
    fn default() -> Cache<T> {
        Cache {
            latest: Mutex::default(),
            loading: tokio::sync::Mutex::default(),
        }
    }
}

impl<T> Cache<T> {
    /// Returns the snapshot, unless it was taken before `oldest`.
    pub(crate) fn peek(&self, oldest: Option<Instant>) -> Option<Arc<Snapshot<T>>> {
        self.latest
            .lock()
            .clone()
            .filter(|snapshot| Some(snapshot.at) >= oldest)
    }

    /// Frees the snapshot if it is too old for any request.
    pub(crate) fn drop_expired(&self, now: Instant) {
        self.latest
            .lock()
            .take_if(|snapshot| now.duration_since(snapshot.at) > MAX_CACHED_AGE);
    }

    /// Returns the snapshot, after replacing it with the result of `load` if it was taken before `oldest`.
    pub(crate) async fn get(
        &self,
        oldest: Option<Instant>,
        load: impl Future<Output = Result<T, HttpError>>,
    ) -> Result<Arc<Snapshot<T>>, HttpError> {
        if let Some(snapshot) = self.peek(oldest) {
            return Ok(snapshot);
        }

        // Another request may finish loading while this one waits for the lock.
        let _loading = self.loading.lock().await;
        if let Some(snapshot) = self.peek(oldest) {
            return Ok(snapshot);
        }

        let at = Instant::now();
        let value = load.await?;

        let snapshot = Arc::new(Snapshot { at, value });
        *self.latest.lock() = Some(Arc::clone(&snapshot));
        Ok(snapshot)
    }
}

/// The response with one page of a list.
#[derive(Serialize)]
pub(crate) struct ListPage<Row, Summary> {
    /// The number of matching rows on all pages.
    pub(crate) total: usize,
    pub(crate) rows: Vec<Row>,
    pub(crate) summary: Summary,
    /// The number of internal topics or groups, whether or not they are shown.
    pub(crate) internal: usize,
    pub(crate) warnings: Vec<String>,
    /// The age of the snapshot.
    pub(crate) age_ms: u128,
}

/// A row's value in the sort column.
#[derive(PartialEq, PartialOrd)]
pub(crate) enum SortKey<'a> {
    Number(f64),
    Text(&'a str),
}

/// The query parameters of a list. `C` identifies a column.
pub(crate) struct ListRequest<C> {
    /// The lowercase text that a name must contain.
    find: String,
    includes_internal: bool,
    pub(crate) sort: C,
    is_descending: bool,
    offset: usize,
    limit: usize,
    pub(crate) accepts_cached: bool,
}

impl<C: Copy> ListRequest<C> {
    /// Parses the parameters. `columns` names the sortable columns, starting with the default.
    pub(crate) fn parse(query: &Query, columns: &[(&str, C)]) -> Result<ListRequest<C>, HttpError> {
        let column = match query.get("sort") {
            Some(requested) => columns.iter().find(|(name, _)| *name == requested),
            None => columns.first(),
        };
        let Some((_, sort)) = column else {
            let names: Vec<&str> = columns.iter().map(|(name, _)| *name).collect();
            let message = format!("`sort` must be one of {}", names.join(", "));
            return Err(HttpError::bad_request(message));
        };

        let limit = query.get_parsed("limit")?.unwrap_or(DEFAULT_PAGE_ROWS);
        if !(1..=MAX_PAGE_ROWS).contains(&limit) {
            return Err(HttpError::bad_request(format!(
                "`limit` must be from 1 to {MAX_PAGE_ROWS}, not {limit}"
            )));
        }

        Ok(ListRequest {
            find: query.get("find").unwrap_or_default().trim().to_lowercase(),
            includes_internal: query.is_set("internal"),
            sort: *sort,
            is_descending: query.is_set("descending"),
            offset: query.get_parsed("offset")?.unwrap_or(0),
            limit,
            accepts_cached: query.is_set("cached"),
        })
    }

    pub(crate) fn max_age(&self) -> Duration {
        if self.accepts_cached {
            MAX_CACHED_AGE
        } else {
            CURRENT_AGE
        }
    }

    pub(crate) fn shows(&self, is_internal: bool) -> bool {
        self.includes_internal || !is_internal
    }

    pub(crate) fn matches(&self, lowercase_name: &str) -> bool {
        lowercase_name.contains(&self.find)
    }

    /// Sorts all `rows` and returns the requested page. Rows without a key come last in both directions, and rows with
    /// equal keys keep their order.
    pub(crate) fn page<'a, R>(
        &self,
        rows: &[&'a R],
        key: impl Fn(&'a R) -> Option<SortKey<'a>>,
    ) -> Vec<&'a R> {
        let mut keyed: Vec<_> = rows.iter().map(|row| (key(*row), *row)).collect();
        keyed.sort_by(|(a, _), (b, _)| match (a, b) {
            (Some(a), Some(b)) if self.is_descending => b.partial_cmp(a).unwrap_or(Ordering::Equal),
            (Some(a), Some(b)) => a.partial_cmp(b).unwrap_or(Ordering::Equal),
            _ => a.is_none().cmp(&b.is_none()),
        });

        keyed
            .into_iter()
            .skip(self.offset)
            .take(self.limit)
            .map(|(_, row)| row)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::{Cache, ListRequest, MAX_CACHED_AGE, SortKey};
    use crate::query::Query;

    fn page(query: &str) -> Result<Vec<&'static str>, String> {
        let request = ListRequest::parse(&Query::parse(query), &[("size", ())])
            .map_err(|e| e.message().to_owned())?;
        let rows = [
            ("a", None),
            ("b", Some(9.0)),
            ("c", Some(10.0)),
            ("d", Some(9.0)),
        ];
        let page = request.page(&rows.iter().collect::<Vec<_>>(), |row| {
            row.1.map(SortKey::Number)
        });
        Ok(page.iter().map(|row| row.0).collect())
    }

    #[test]
    fn rows_are_sorted_before_paging_and_unknown_values_come_last() {
        assert_eq!(page(""), Ok(vec!["b", "d", "c", "a"]));
        assert_eq!(page("descending=true"), Ok(vec!["c", "b", "d", "a"]));
        assert_eq!(page("descending=true&offset=1&limit=2"), Ok(vec!["b", "d"]));
        assert_eq!(page("offset=9"), Ok(vec![]));
    }

    #[tokio::test]
    async fn expired_snapshot_is_freed() {
        let cache = Cache::default();
        let at = cache.get(None, async { Ok(()) }).await.unwrap().at;
        cache.drop_expired(at + MAX_CACHED_AGE);
        assert!(cache.peek(None).is_some());
        cache.drop_expired(at + MAX_CACHED_AGE * 2);
        assert!(cache.peek(None).is_none());
    }

    #[test]
    fn invalid_parameters_are_rejected() {
        assert_eq!(
            page("sort=color"),
            Err("`sort` must be one of size".to_owned())
        );
        assert!(
            page("limit=0").is_err() && page("limit=501").is_err() && page("offset=-1").is_err()
        );
    }
}
