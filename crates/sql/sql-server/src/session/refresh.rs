//! `REFRESH MATERIALIZED VIEW`. A view maintains itself, so the statement only waits until it has caught up.

use super::Session;
use crate::error::Error;
use crate::query_runner::QueryState;
use crate::routing::Tokens;
use crate::stored_state::StoredQuery;
use crate::topics::has_records_in;
use client::{Admin, Isolation};
use sql_batch::batch_name;
use std::sync::Arc;
use std::time::Duration;

/// The wait between two looks at a view's progress. It doubles up to the maximum.
const INITIAL_POLL_INTERVAL: Duration = Duration::from_millis(10);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// An offset that a view must reach in one partition.
struct Target {
    topic: String,
    partition: i32,
    start: i64,
    end: i64,
    /// The view's offset when it was last looked at.
    last_position: Option<i64>,
}

/// What counts as having read a partition that has no records.
#[derive(Clone, Copy, PartialEq, Eq)]
enum WhenEmpty {
    Done,
    /// The first commit of the view's stateful task has the rows that exist without any input.
    WaitForCommit,
}

impl Session {
    /// Waits until a view reflects every record that its sources, and those of the views among them, have now.
    pub(super) async fn refresh_view(&self, tokens: &Tokens<'_>) -> Result<String, Error> {
        let name = parse_name(tokens.clone())?;
        if self.engine.is_none() {
            return Err(Error::query(
                "0A000",
                "REFRESH needs the SQL service; start a node with --sql",
            ));
        }

        let mut views = self.queries().await;
        views.retain(|(query, _)| query.is_view());
        let views: Vec<Arc<StoredQuery>> = views.into_iter().map(|(query, _)| query).collect();

        let source = self
            .catalog
            .sources()
            .find(|source| batch_name(&source.name) == batch_name(&name));
        let Some(view) =
            source.and_then(|source| views.iter().find(|query| query.topic == source.topic))
        else {
            return Err(Error::query(
                "42P01",
                format!("materialized view {name} does not exist"),
            ));
        };
        self.require_read(std::slice::from_ref(&view.topic))?;

        for upstream in with_upstream_views(view, &views) {
            self.wait_for_view(upstream).await?;
        }

        self.require_current(std::slice::from_ref(&view.topic))
            .await?;
        Ok(format!("{} is up to date", view.into))
    }

    async fn wait_for_view(&self, view: &StoredQuery) -> Result<(), Error> {
        let sources = self
            .targets(view.source_topics(), Isolation::ReadCommitted)
            .await?;
        self.wait_until_read(view, sources, WhenEmpty::Done).await?;

        // The markers of a transaction may still be on their way, so its records lie beyond the last stable offset.
        if let Some(topic) = view.changes_topic() {
            let changes = self.wait_for_topic(view, topic).await?;
            self.wait_until_read(view, changes, WhenEmpty::WaitForCommit)
                .await?;
        }

        let results = std::slice::from_ref(&view.topic);
        for target in self.targets(results, Isolation::ReadUncommitted).await? {
            self.wait_until_stable(view, &target).await?;
        }
        Ok(())
    }

    /// Waits until the last stable offset of a partition has reached the target.
    async fn wait_until_stable(&self, view: &StoredQuery, target: &Target) -> Result<(), Error> {
        let mut interval = INITIAL_POLL_INTERVAL;

        loop {
            let (_, last_stable_offset) = self
                .client
                .offset_range(&target.topic, target.partition, Isolation::ReadCommitted)
                .await?;
            if last_stable_offset >= target.end {
                return Ok(());
            }
            self.pause(view, &mut interval).await?;
        }
    }

    /// Returns the current end of each partition of `topics`.
    async fn targets(&self, topics: &[String], isolation: Isolation) -> Result<Vec<Target>, Error> {
        let names: Vec<&str> = topics.iter().map(String::as_str).collect();
        let metadata = self.client.refresh_topics(&names).await?;

        let mut targets = Vec::new();
        for topic in topics {
            let Some(described) = metadata.topics.get(topic) else {
                return Err(Error::other(format!("topic {topic} does not exist")));
            };

            for partition in described
                .partitions
                .iter()
                .map(|partition| partition.partition)
            {
                let (start, end) = self
                    .client
                    .offset_range(topic, partition, isolation)
                    .await?;
                targets.push(Target {
                    topic: topic.clone(),
                    partition,
                    start,
                    end,
                    last_position: None,
                });
            }
        }
        Ok(targets)
    }

    /// Waits until a new view has created its internal topic, and returns the end of that.
    async fn wait_for_topic(
        &self,
        view: &StoredQuery,
        topic: String,
    ) -> Result<Vec<Target>, Error> {
        let mut interval = INITIAL_POLL_INTERVAL;

        loop {
            let metadata = self.client.refresh_topics(&[&topic]).await?;
            if metadata.topics.contains_key(&topic) {
                return self.targets(&[topic], Isolation::ReadUncommitted).await;
            }
            self.pause(view, &mut interval).await?;
        }
    }

    /// Waits until the committed offsets of `view` have reached all `targets`. Fails if the view stops running.
    async fn wait_until_read(
        &self,
        view: &StoredQuery,
        mut targets: Vec<Target>,
        when_empty: WhenEmpty,
    ) -> Result<(), Error> {
        let admin = Admin::new(self.client.clone());
        let mut interval = INITIAL_POLL_INTERVAL;

        loop {
            let offsets = admin
                .group_offsets(&view.application, Isolation::ReadCommitted)
                .await?;

            let mut unread = Vec::new();
            for mut target in targets {
                let committed = offsets
                    .get(&(target.topic.clone(), target.partition))
                    .map(|committed| committed.offset);
                let lacks_commit = committed.is_none() && when_empty == WhenEmpty::WaitForCommit;

                if lacks_commit || !self.has_reached(&mut target, committed).await? {
                    unread.push(target);
                }
            }

            if unread.is_empty() {
                return Ok(());
            }
            targets = unread;
            self.pause(view, &mut interval).await?;
        }
    }

    /// Returns whether a view at the offset `committed` has read all records of `target`. The remaining offsets are
    /// searched for records only if the position has not moved since the previous call.
    async fn has_reached(
        &self,
        target: &mut Target,
        committed: Option<i64>,
    ) -> Result<bool, Error> {
        let position = committed.unwrap_or(target.start).max(target.start);
        if position >= target.end {
            return Ok(true);
        }

        let has_stalled = target.last_position == Some(position);
        target.last_position = Some(position);
        if !has_stalled {
            return Ok(false);
        }

        // A view does not commit an offset just to skip transaction markers and aborted records.
        let remaining = position..target.end;
        let has_unread_records =
            has_records_in(&self.client, &target.topic, target.partition, remaining).await?;
        Ok(!has_unread_records)
    }

    /// Sleeps before the next look at `view`. Fails if it is not running.
    async fn pause(&self, view: &StoredQuery, interval: &mut Duration) -> Result<(), Error> {
        tokio::time::sleep(*interval).await;
        *interval = (*interval * 2).min(MAX_POLL_INTERVAL);

        let state = self
            .queries()
            .await
            .into_iter()
            .find(|(query, _)| query.id == view.id);
        let problem = match state {
            Some((_, QueryState::Running)) => return Ok(()),
            Some((_, QueryState::Paused)) => format!("it is paused; run RESUME {}", view.id),
            Some((_, QueryState::ReadOnly(reason))) => reason,
            Some((_, QueryState::Failed(error))) => format!("it has failed: {error}"),
            None => "it was dropped".to_owned(),
        };
        Err(Error::query(
            "55000",
            format!("materialized view {} cannot catch up: {problem}", view.into),
        ))
    }
}

/// Returns the views that `view` reads, directly or not, followed by `view`. Each comes after those that it reads.
fn with_upstream_views<'a>(
    view: &'a StoredQuery,
    all: &'a [Arc<StoredQuery>],
) -> Vec<&'a StoredQuery> {
    let mut views: Vec<&StoredQuery> = Vec::new();

    let mut pending = vec![view];
    while let Some(next) = pending.pop() {
        if !views.iter().any(|visited| visited.id == next.id) {
            let upstream = all
                .iter()
                .filter(|query| next.source_topics().contains(&query.topic));
            pending.extend(upstream.map(|query| &**query));
            views.push(next);
        }
    }

    // A view can read only views that are older than itself.
    views.sort_by_key(|view| view.begun_ms);
    views
}

/// Parses `REFRESH MATERIALIZED VIEW [CONCURRENTLY] name [WITH DATA]`, and returns the name without its schema.
fn parse_name(mut tokens: Tokens<'_>) -> Result<String, Error> {
    let invalid = || Error::query("42601", "expected REFRESH MATERIALIZED VIEW name");

    if !tokens.eat("REFRESH MATERIALIZED VIEW") {
        return Err(invalid());
    }
    // Readers are never blocked.
    tokens.eat("CONCURRENTLY");

    let name = tokens.eat_relation_name()?.ok_or_else(invalid)?;

    tokens.eat("WITH DATA");
    if tokens.is_at_end() {
        Ok(name)
    } else {
        Err(invalid())
    }
}
