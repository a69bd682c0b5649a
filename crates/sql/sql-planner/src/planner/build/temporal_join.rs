//! Temporal joins: matches each event with the version of a table's row that was valid at the event's time.
//!
//! A store holds every version under the key (table key, time), newest first. A deletion is stored as an empty row. The
//! newest version of each key is also kept as a table, and the events are joined with that table. Only an event that
//! finds no version there, or one that is too new, scans the store.

use super::changes::{write_sortable, write_terminated};
use super::{Partitioning, PlanTopologyBuilder, SerializedKey, StreamOrTable};
use crate::ast::{JoinKind, SortKey};
use crate::expr::Expr;
use crate::planner::relation::{JoinedRelation, LEFT, RelationNode};
use crate::value::{Row, Value};
use streams_dsl::{
    Datum, KeyValueStore, Precedence, Processor, ProcessorContext, Record, SkipReason, TaskError,
};
use types::Timestamp;

type Context<'c, 't> = ProcessorContext<'c, 't, Option<SerializedKey>, Option<Row>>;

impl PlanTopologyBuilder<'_> {
    /// Joins each event with the version of a table's row that was valid at its time. An ordinary lookup finds the
    /// newest version, and a second step replaces that with a stored one if it is too new.
    pub(super) fn build_temporal_join(&mut self, join: &JoinedRelation) -> StreamOrTable {
        let left = self.build_join_sides(|builder| builder.build_join_side(join, LEFT));
        let (StreamOrTable::Events(events), RelationNode::Source(table, used)) =
            (left, &join.right.node)
        else {
            unreachable!("a temporal join should have a stream and a declared table")
        };

        let updates = self.read_source(table, used);
        let updates = match self.partitioning {
            // A key that carries a schema ID was rewritten, so it can belong to another partition.
            Partitioning::Assumed => updates.repartition(),
            _ => self.partition_in_order(updates, Precedence::Table),
        };

        let name = self.next_store_name("versions");
        let versions = Versions(self.topology.key_value_store(&name));
        let widths = [join.left.columns.len(), join.right.columns.len()];
        let lookup = VersionLookup {
            versions: versions.clone(),
            widths,
            // The table's `ROWTIME` follows its declared columns.
            time_column: join.left.columns.len() + table.columns.len(),
            is_outer: join.kind == JoinKind::Left,
            condition: join.extra_condition.clone(),
        };

        let newest = updates
            .process(&[&name], move || versions.clone())
            .mark_as_partitioned();
        let newest = newest.to_table(self.next_store_name("rows"));

        // This is a left join even for an inner join: an event without a current row may match an older version.
        let joined = events.left_join_table(&newest, move |event: &Row, version: Option<&Row>| {
            combine(
                widths,
                &event.0,
                version.map_or(&[][..], |version| &version.0[..]),
            )
        });
        StreamOrTable::Events(joined.process(&[&name], move || lookup.clone()))
    }
}

/// Concatenates an event and a version. An empty row is padded with `NULL`.
fn combine(widths: [usize; 2], event: &[Value], version: &[Value]) -> Row {
    let mut row = Vec::with_capacity(widths[0] + widths[1]);
    row.extend_from_slice(event);
    row.resize(widths[0], Value::Null);
    row.extend_from_slice(version);
    row.resize(widths[0] + widths[1], Value::Null);
    Row(row)
}

/// Stores the updates of a table as versions, and forwards those that are the newest of their key.
#[derive(Clone)]
struct Versions(KeyValueStore<Vec<u8>, Row>);

impl Versions {
    /// Returns the prefix of the versions of `key`, and the store key of its version at `time`.
    fn locate(key: &[u8], time: Timestamp) -> (Vec<u8>, Vec<u8>) {
        let mut prefix = Vec::new();
        write_terminated(key, &mut prefix);
        let mut version = prefix.clone();
        write_sortable(
            &Value::BigInt(time.0),
            SortKey {
                is_descending: true,
                nulls_first: false,
            },
            &mut version,
        );
        // A scan excludes its start. It starts at the key without this last byte to include this version.
        version.push(0);
        (prefix, version)
    }

    /// Returns the version of `key` that was valid at `time`, which is empty if the key had no row then.
    fn as_of(
        &self,
        context: &Context<'_, '_>,
        key: &[u8],
        time: Timestamp,
    ) -> Result<Row, TaskError> {
        let (prefix, version) = Versions::locate(key, time);
        let scan_start = &version[..version.len() - 1];

        match context
            .scan_prefix(&self.0, &prefix, Some(scan_start), 1)
            .pop()
        {
            Some((_, row)) => Row::decode(&row).map_err(TaskError::Row),
            None => Ok(Row::default()),
        }
    }
}

impl Processor<SerializedKey, Option<Row>> for Versions {
    type Key = SerializedKey;
    type Value = Option<Row>;

    /// Stores a version of a row, and forwards it unless a newer one is stored.
    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        record: Record<'_, SerializedKey, Option<Row>>,
    ) -> Result<(), TaskError> {
        let Some(key) = record.key else {
            context.report_skip(SkipReason::NullKey);
            return Ok(());
        };

        let deletion = Row::default();
        let row = record.value.as_ref().unwrap_or(&deletion);
        let (prefix, version) = Versions::locate(key, record.timestamp);
        context.put(&self.0, &version, Some(row));

        // Versions are stored newest first.
        let newest = context.scan_prefix(&self.0, &prefix, None, 1).pop();
        let is_newest = newest.is_some_and(|(newest_key, _)| newest_key == version);
        if is_newest {
            context.forward(key, record.value)
        } else {
            Ok(())
        }
    }
}

/// Receives each event joined with the newest version of its row, and emits it with the version of its own time.
#[derive(Clone)]
struct VersionLookup {
    versions: Versions,
    /// The number of columns of the stream and of the table.
    widths: [usize; 2],
    /// The index of the table's `ROWTIME` in a joined row. The value is `NULL` if the event has no match.
    time_column: usize,
    is_outer: bool,
    condition: Option<Expr>,
}

impl Processor<SerializedKey, Row> for VersionLookup {
    type Key = Option<SerializedKey>;
    type Value = Option<Row>;

    /// Takes an event joined with the newest version of its row, and forwards it joined with the version of its time.
    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        record: Record<'_, SerializedKey, Row>,
    ) -> Result<(), TaskError> {
        if record.key.is_none() && !self.is_outer {
            context.report_skip(SkipReason::NullKey);
            return Ok(());
        }

        let event = &record.value.0[..self.widths[0]];
        let newest_time = record.value.0[self.time_column].as_i64();
        let is_newest_valid = newest_time.is_some_and(|time| time <= record.timestamp.0);
        // If the newest version is missing or later than the event, an older one may have been valid then.
        let row = match record.key {
            Some(key) if !is_newest_valid => {
                let Row(version) = self.versions.as_of(context, key, record.timestamp)?;
                combine(self.widths, event, &version)
            }
            _ => record.value.clone(),
        };

        let has_version = !row.0[self.time_column].is_null();
        let condition = self.condition.as_ref();
        let is_match = has_version && condition.is_none_or(|test| test.is_true(&row.0));
        if is_match {
            context.forward(&None, &Some(row))
        } else if self.is_outer {
            context.forward(&None, &Some(combine(self.widths, event, &[])))
        } else {
            Ok(())
        }
    }
}
