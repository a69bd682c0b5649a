//! Top-N and deduplication: maintains the first rows of each partition as a table.
//!
//! The store holds the rows in order, under the key (partition, `ORDER BY` values, row ID). Of a stream it holds only
//! the first rows, because no other row can move up. Of a table it holds all rows. Events that tie keep their order of
//! arrival.

use super::changes::{ASCENDING, EventIds, KeyedRow, Route, RowChange, write_sortable};
use super::{PlanTopologyBuilder, SerializedKey, StreamOrTable};
use crate::ast::SortKey;
use crate::formats::SerdeLayout;
use crate::planner::relation::Ranking;
use crate::value::{Row, Value};
use std::ops::Range;
use std::sync::Arc;
use streams_dsl::{Datum, KeyValueStore, Processor, ProcessorContext, Record, TaskError};

type Context<'c, 't> = ProcessorContext<'c, 't, Option<SerializedKey>, Option<Row>>;

impl PlanTopologyBuilder<'_> {
    /// Builds the table of the first rows of each partition. One task keeps the rows of each partition.
    pub(super) fn build_ranking(&mut self, ranking: &Ranking) -> StreamOrTable {
        let partition = ranking.result_width..ranking.result_width + ranking.partition_width;
        let name = self.next_store_name("ranked");
        let layout = Arc::new(RankLayout {
            partition: partition.clone(),
            sort_keys: ranking.sort_keys.clone(),
            rank_column: ranking.rank_column,
            max_rank: ranking.max_rank,
            key: ranking.key.clone(),
            rows: self.topology.key_value_store(&name),
        });

        let input = self.build_relation(&ranking.input);
        let changes = self.build_changes(input, 0, move |row: &Row| {
            // The first byte keeps the key apart from the entry of `EventIds`.
            let mut key = vec![0];
            for value in &row.0[partition.clone()] {
                write_sortable(value, ASCENDING, &mut key);
            }
            Route::To(KeyedRow {
                key,
                row: row.clone(),
            })
        });

        let updates = changes
            .named(&name)
            .repartition()
            .process(&[&name], move || TopRows {
                layout: layout.clone(),
                ids: EventIds::default(),
            });
        StreamOrTable::Rows(self.build_result_table(&updates, "top"))
    }
}

struct RankLayout {
    /// The `PARTITION BY` columns. The result's columns precede them, and the `ORDER BY` columns follow them.
    partition: Range<usize>,
    sort_keys: Vec<SortKey>,
    rank_column: usize,
    max_rank: usize,
    key: SerdeLayout,
    rows: KeyValueStore<Vec<u8>, Row>,
}

impl RankLayout {
    fn store_key(&self, partition: &[u8], row: &Row, id: &[u8]) -> Vec<u8> {
        let mut key = partition.to_vec();
        for (value, order) in row.0[self.partition.end..].iter().zip(&self.sort_keys) {
            write_sortable(value, *order, &mut key);
        }
        key.extend_from_slice(id);
        key
    }

    /// Emits `row` as the result at the 0-based position `index`, or deletes that result if `is_present` is false.
    fn emit(
        &self,
        context: &mut Context<'_, '_>,
        index: usize,
        mut row: Row,
        is_present: bool,
    ) -> Result<(), TaskError> {
        let rank = Value::BigInt(index as i64 + 1);

        // The key holds the `PARTITION BY` values, followed by the rank if the layout has a column for it.
        let mut key = row.0.split_off(self.partition.start);
        key.truncate(self.partition.len());
        key.resize(self.key.columns.len(), rank.clone());
        let key = self.key.encode_without_schema(&key);

        row.0[self.rank_column] = rank;
        let result = if is_present { Some(row) } else { None };
        context.forward(&key, &result)
    }

    /// Emits the results that differ between two lists of a partition's first store entries.
    fn emit_differences(
        &self,
        context: &mut Context<'_, '_>,
        before: &[(Vec<u8>, Vec<u8>)],
        after: &[(Vec<u8>, Vec<u8>)],
    ) -> Result<(), TaskError> {
        for index in 0..before.len().max(after.len()) {
            let old = before.get(index).map(|(_, row)| row);
            let new = after.get(index).map(|(_, row)| row);
            if old == new {
                continue;
            }

            // The key of a deleted result is derived from its old row.
            let encoded = new.or(old).expect("one of the lists should be this long");
            let row = Row::decode(encoded).map_err(TaskError::Row)?;
            self.emit(context, index, row, new.is_some())?;
        }

        Ok(())
    }

    /// Stores an event if it is among the first rows of its partition, and emits the results that change.
    fn add_event(
        &self,
        context: &mut Context<'_, '_>,
        partition: &[u8],
        id: &[u8],
        change: &RowChange,
    ) -> Result<(), TaskError> {
        let before = context.scan_prefix(&self.rows, partition, None, self.max_rank);
        let Some(row) = &change.new else {
            return Ok(());
        };
        let key = self.store_key(partition, row, id);
        if !self.is_in_result(&before, &key) {
            return Ok(());
        }

        // Only the first rows of a stream are stored, so an event evicts the last of them.
        if let Some((last_key, _)) = before.get(self.max_rank - 1) {
            context.put(&self.rows, last_key, None);
        }
        context.put(&self.rows, &key, Some(row));

        let after = context.scan_prefix(&self.rows, partition, None, self.max_rank);
        self.emit_differences(context, &before, &after)
    }

    /// Stores the change of a table's row, and emits the results that change.
    fn update_row(
        &self,
        context: &mut Context<'_, '_>,
        partition: &[u8],
        id: &[u8],
        change: &RowChange,
    ) -> Result<(), TaskError> {
        let before = context.scan_prefix(&self.rows, partition, None, self.max_rank);
        let old_key = change
            .old
            .as_ref()
            .map(|row| self.store_key(partition, row, id));
        let new_key = change
            .new
            .as_ref()
            .map(|row| self.store_key(partition, row, id));

        if let Some(key) = &old_key {
            context.put(&self.rows, key, None);
        }
        if let Some(key) = &new_key {
            context.put(&self.rows, key, change.new.as_ref());
        }

        let affects_result = old_key
            .iter()
            .chain(&new_key)
            .any(|key| self.is_in_result(&before, key));
        if !affects_result {
            return Ok(());
        }
        let after = context.scan_prefix(&self.rows, partition, None, self.max_rank);
        self.emit_differences(context, &before, &after)
    }

    /// Returns whether a row with the store key `key` ranks high enough, given the `first_entries` of its partition.
    fn is_in_result(&self, first_entries: &[(Vec<u8>, Vec<u8>)], key: &[u8]) -> bool {
        match first_entries.get(self.max_rank - 1) {
            Some((last_key, _)) => key <= last_key.as_slice(),
            None => true,
        }
    }

    /// Keeps the first event of a partition. The event is stored under the partition's key, so this needs no scan.
    fn keep_first(
        &self,
        context: &mut Context<'_, '_>,
        partition: &SerializedKey,
        row: &Row,
    ) -> Result<(), TaskError> {
        let sort_key = |row: &Row| self.store_key(&[], row, &[]);
        if let Some(first) = context.get(&self.rows, partition)?
            && sort_key(&first) <= sort_key(row)
        {
            return Ok(());
        }

        context.put(&self.rows, partition, Some(row));
        self.emit(context, 0, row.clone(), true)
    }
}

struct TopRows {
    layout: Arc<RankLayout>,
    ids: EventIds,
}

impl Processor<SerializedKey, RowChange> for TopRows {
    type Key = Option<SerializedKey>;
    type Value = Option<Row>;

    /// Applies an event or the change of a table's row to the first rows of its partition.
    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        record: Record<'_, SerializedKey, RowChange>,
    ) -> Result<(), TaskError> {
        let layout = &*self.layout;
        let change = record.value;
        let partition = record.key.expect("a row change should have a key");
        let is_event = change.id.is_none();

        if is_event
            && layout.max_rank == 1
            && let Some(row) = &change.new
        {
            return layout.keep_first(context, partition, row);
        }

        let id = self.ids.id_of(context, &layout.rows, change)?;
        if is_event {
            layout.add_event(context, partition, &id, change)
        } else {
            layout.update_row(context, partition, &id, change)
        }
    }
}
