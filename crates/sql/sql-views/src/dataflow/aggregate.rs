//! `GROUP BY`. A delta reads and writes the state of each of its groups once, however many rows it has for it.

mod call;

use super::accumulators::Accumulator;
use super::delta::EncodedRows;
use super::state::{NodeId, Transition, reject_long_sort_keys};
use super::{Delta, DeltaBuilder, Groups};
use crate::dataflow::operator::{Context, Emit, Operator};
use crate::error::{PlanResult, RunResult, ViewError};
use crate::functions::Functions;
use crate::plan::{self, Encoded};
use call::{Call, GroupedRows};
use datafusion::arrow::datatypes::DataType;
use sql_batch::BatchError;
use sql_batch::rows::{read_integer, write_integer};

/// The accumulators of each group. The calls that store values have the tables after this one.
const GROUPS_TABLE: u16 = 0;

pub(super) struct Aggregate {
    id: NodeId,
    keys: Vec<usize>,
    calls: Vec<Call>,
    permanent_groups: Vec<Encoded>,
    is_append_only: bool,
    types: Vec<DataType>,
}

/// A group that a delta changes.
struct Group<'a> {
    key: &'a [u8],
    store_key: Vec<u8>,
    row_count: i64,
    accumulators: Vec<Accumulator>,
    /// The stored state, or `None` if the group is new.
    stored: Option<Vec<u8>>,
    /// The row that the group had in the result.
    old_result: Option<Vec<u8>>,
}

impl Aggregate {
    /// Compiles an aggregation whose result has `types`: those of the keys, followed by one for each call.
    pub(super) fn new(
        id: NodeId,
        aggregate: &plan::Aggregate,
        input_types: &[DataType],
        types: Vec<DataType>,
        functions: &Functions,
    ) -> PlanResult<Aggregate> {
        let result_types = &types[aggregate.keys.len()..];

        let mut calls = Vec::new();
        for (index, ty) in result_types.iter().enumerate() {
            calls.push(Call::new(id, aggregate, index, input_types, ty, functions)?);
        }

        Ok(Aggregate {
            id,
            keys: aggregate.keys.clone(),
            calls,
            permanent_groups: aggregate.permanent_groups.clone(),
            is_append_only: aggregate.is_append_only,
            types,
        })
    }

    /// Reads the state of the group `key`, and computes its current result. An unknown group is empty.
    fn load<'a>(&self, key: &'a [u8], context: &Context<'_>) -> RunResult<Group<'a>> {
        let store_key = self.id.key(GROUPS_TABLE, key);
        let stored = context
            .store
            .get(&store_key)
            .map(|stored| stored.into_owned());

        let mut group = Group {
            key,
            store_key,
            row_count: 0,
            accumulators: self.calls.iter().map(Call::empty_accumulator).collect(),
            stored: None,
            old_result: None,
        };
        if let Some(stored) = &stored {
            group.decode(stored).ok_or(ViewError::DamagedState)?;
            group.old_result = self.result_of(&group);
        }

        group.stored = stored;
        Ok(group)
    }

    /// Returns the encoded row of `group`, or `None` if one of its aggregates has failed.
    fn result_of(&self, group: &Group<'_>) -> Option<Vec<u8>> {
        let mut row = group.key.to_vec();

        for (call, accumulator) in self.calls.iter().zip(&group.accumulators) {
            call.write_result(accumulator, &mut row)?;
        }
        Some(row)
    }

    /// Loads each group of `grouping`, and adds the weights of its rows to its row count.
    fn load_changed_groups<'a>(
        &self,
        keys: &'a EncodedRows,
        grouping: &Groups,
        weights: &[i64],
        context: &Context<'_>,
    ) -> RunResult<Vec<Group<'a>>> {
        let mut groups = Vec::with_capacity(grouping.len());
        for (first_row, weight) in grouping.first_rows().iter().zip(grouping.sum(weights)) {
            let mut group = self.load(keys.get(*first_row as usize), context)?;

            // If no row is ever removed, only its presence matters, and a known group need not be written again.
            group.row_count = if self.is_append_only {
                1
            } else {
                Transition::new(group.row_count, weight)?.after
            };
            groups.push(group);
        }
        Ok(groups)
    }

    /// Stores `group`, and adds the change of its row to `changes`.
    fn save(
        &self,
        group: &Group<'_>,
        changes: &mut DeltaBuilder<'_>,
        context: &mut Context<'_>,
    ) -> RunResult<()> {
        let is_permanent = self
            .permanent_groups
            .iter()
            .any(|Encoded(key)| key == group.key);
        let exists = group.row_count > 0 || is_permanent;

        let state = if exists { Some(group.encode()) } else { None };
        if state == group.stored {
            return Ok(());
        }
        context.store.put(&group.store_key, state.as_deref());

        // A group whose aggregate fails has no row. Its state is still stored, so a later change can fix it.
        let new_result = if exists { self.result_of(group) } else { None };
        if exists && new_result.is_none() {
            self.reject(group, context)?;
        }

        if new_result != group.old_result {
            if let Some(row) = &group.old_result {
                changes.push(row, -1)?;
            }
            if let Some(row) = &new_result {
                changes.push(row, 1)?;
            }
        }
        Ok(())
    }

    fn reject(&self, group: &Group<'_>, context: &mut Context<'_>) -> RunResult<()> {
        let key = Delta::of_encoded(
            &[Encoded(group.key.to_vec())],
            &self.types[..self.keys.len()],
        )?;
        let error = BatchError::new(
            "22003",
            "an aggregate of this group is out of range or invalid",
        );

        context.rejects.add(&key, 0, error)
    }
}

impl Operator for Aggregate {
    fn start(&self, context: &mut Context<'_>, emit: Emit<'_>) -> RunResult<()> {
        let mut changes = DeltaBuilder::new(&self.types)?;

        for Encoded(key) in &self.permanent_groups {
            let group = self.load(key, context)?;
            self.save(&group, &mut changes, context)?;
        }
        emit(changes.take()?, context)
    }

    /// Updates the groups that `delta` touches, and emits the old and the new row of each whose result has changed.
    fn apply(
        &self,
        _: usize,
        mut delta: Delta,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()> {
        for call in self.calls.iter().filter(|call| call.stores_sorted_values()) {
            delta = reject_long_sort_keys(delta, &call.input_order(), context.rejects)?;
        }

        let keys = delta.keys(&self.keys)?;
        let grouping = Groups::of(&keys);
        let mut groups = self.load_changed_groups(&keys, &grouping, &delta.weights, context)?;

        let rows = GroupedRows {
            delta: &delta,
            grouping: &grouping,
            keys: groups.iter().map(|group| group.key).collect(),
        };
        for (index, call) in self.calls.iter().enumerate() {
            let mut accumulators: Vec<&mut Accumulator> = groups
                .iter_mut()
                .map(|group| &mut group.accumulators[index])
                .collect();
            call.update(&rows, &mut accumulators, context.store)?;
        }

        let mut changes = DeltaBuilder::new(&self.types)?;
        for group in &groups {
            self.save(group, &mut changes, context)?;
        }
        emit(changes.take()?, context)
    }
}

impl Group<'_> {
    fn encode(&self) -> Vec<u8> {
        let mut bytes =
            Vec::with_capacity(self.stored.as_ref().map_or(0, Vec::len) + size_of::<i64>());

        write_integer(self.row_count, &mut bytes);
        self.accumulators
            .iter()
            .for_each(|accumulator| accumulator.encode(&mut bytes));
        bytes
    }

    fn decode(&mut self, mut bytes: &[u8]) -> Option<()> {
        self.row_count = read_integer(&mut bytes)?;

        self.accumulators
            .iter_mut()
            .try_for_each(|accumulator| accumulator.decode(&mut bytes))
    }
}
