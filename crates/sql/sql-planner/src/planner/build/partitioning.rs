//! Moves records with equal keys to the same task, whichever partitions they were written to.

use super::{PlanTopologyBuilder, RowStream};
use crate::ast::JoinKind;
use crate::planner::plan::GroupByStep;
use crate::planner::relation::{JoinStrategy, JoinedRelation};
use streams_dsl::Precedence;

/// The assumptions that a persistent query makes about the partitions of its source topics. They determine its internal
/// topics and stores, so they are fixed when the query is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Partitioning {
    /// Records with equal keys are assumed to be in the same partition of every source, and windows close by the
    /// highest timestamp seen, as in ksqlDB. Queries that were created by an earlier version keep this behavior.
    Assumed,
    /// Every source has one partition, so only a change of key needs a repartition topic. Event time is tracked.
    SinglePartition,
    /// The input of every stateful step is repartitioned, because a source may have been written with any partitioner
    /// and may have had fewer partitions in the past. Event time is tracked.
    Repartitioned,
}

impl PlanTopologyBuilder<'_> {
    /// Repartitions `events` and merges them by record timestamp with the other inputs of the next step, if the query
    /// is [`Partitioning::Repartitioned`].
    pub(super) fn partition_in_order(
        &mut self,
        events: RowStream,
        precedence: Precedence,
    ) -> RowStream {
        match self.partitioning {
            Partitioning::Repartitioned => {
                events.repartition_in_order(&self.next_store_name("ordered"), precedence)
            }
            Partitioning::Assumed | Partitioning::SinglePartition => events,
        }
    }

    /// Repartitions `events` by their current key, if the query is [`Partitioning::Repartitioned`].
    pub(super) fn partition_by_key(&mut self, events: RowStream) -> RowStream {
        match self.partitioning {
            Partitioning::Repartitioned => {
                events.named(&self.next_store_name("keyed")).repartition()
            }
            Partitioning::Assumed | Partitioning::SinglePartition => events,
        }
    }

    /// Partitions a stream that is one side of a join and already has the join key.
    pub(super) fn partition_join_side(
        &mut self,
        events: RowStream,
        join: &JoinedRelation,
    ) -> RowStream {
        let JoinStrategy::Streams(within) = &join.strategy else {
            return self.partition_in_order(events, Precedence::Stream);
        };
        self.has_stream_join = true;

        // Without a grace period, an outer join reports a missing match immediately, so the input order matters.
        if join.kind != JoinKind::Inner && within.grace.is_none() {
            self.partition_in_order(events, Precedence::Stream)
        } else {
            self.partition_by_key(events)
        }
    }

    /// Partitions the input of an aggregation if it already has the grouping key. Any other input is repartitioned when
    /// it gets that key.
    pub(super) fn partition_group_input(
        &mut self,
        events: RowStream,
        group: &GroupByStep,
    ) -> RowStream {
        if !group.is_keyed_by_group {
            return events;
        }

        // An outer join emits unmatched events after the watermark has passed them. A window must therefore be in a
        // later task, whose watermark allows for that delay.
        let is_window_after_join = self.has_stream_join && group.window.is_some();
        if self.partitioning == Partitioning::SinglePartition && is_window_after_join {
            return events.named(&self.next_store_name("keyed")).repartition();
        }

        if group.aggregates.iter().any(|call| call.depends_on_order()) {
            self.partition_in_order(events, Precedence::Stream)
        } else if group.has_value_index {
            // The value index has its own repartition topic.
            events
        } else {
            self.partition_by_key(events)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Partitioning;
    use crate::{Catalog, StatementOutcome};

    /// Returns whether any state store is in a task that reads a source topic directly.
    fn trusts_source_partitions(query: &str, partitioning: Partitioning) -> bool {
        let mut catalog = Catalog::new(|| 0);
        for (kind, name, key) in [
            ("STREAM", "s", "KEY"),
            ("STREAM", "r", "KEY"),
            ("TABLE", "t", "PRIMARY KEY"),
        ] {
            let with = format!("KAFKA_TOPIC = '{name}', VALUE_FORMAT = 'JSON'");
            let declaration = format!("CREATE {kind} {name} (k INT {key}, n INT) WITH ({with})");
            catalog
                .execute(&declaration)
                .expect("the source should be declared");
        }
        let Ok(StatementOutcome::StartPersistentQuery(planned)) = catalog.execute(query) else {
            panic!("{query} should be a persistent query")
        };
        let topology = planned
            .with_partitioning(partitioning)
            .topology("app")
            .expect("the topology should build");
        let stateful = topology
            .subtopologies()
            .into_iter()
            .filter(|part| !part.stores.is_empty());
        stateful
            .flat_map(|part| part.sources)
            .any(|topic| !topology.is_internal(topic))
    }

    #[test]
    fn repartitioned_query_keeps_no_state_by_source_partition() {
        for query in [
            "CREATE TABLE o AS SELECT k, SUM(n) AS total FROM s GROUP BY k",
            "CREATE TABLE o AS SELECT k, LATEST_BY_OFFSET(n) AS newest FROM s GROUP BY k",
            "CREATE TABLE o AS SELECT n, COUNT(*) AS total FROM t GROUP BY n",
            "CREATE STREAM o AS SELECT s.k, t.n FROM s JOIN t ON s.k = t.k",
            "CREATE STREAM o AS SELECT s.k, r.n FROM s JOIN r WITHIN 1 HOUR ON s.k = r.k",
            "CREATE STREAM o AS SELECT s.k, r.n FROM s LEFT JOIN r WITHIN 1 HOUR ON s.k = r.k",
            "CREATE STREAM o AS SELECT * FROM s WHERE n IN (SELECT k FROM t)",
        ] {
            assert!(
                trusts_source_partitions(query, Partitioning::Assumed),
                "{query}"
            );
            assert!(
                !trusts_source_partitions(query, Partitioning::Repartitioned),
                "{query}"
            );
        }
    }
}
