//! `COUNT(DISTINCT)` in hopping and session windows.
//!
//! Each window has one set for each distinct count. A set's values are separate entries of a store, and the window's
//! state holds only the set's size and ID, so the cost of a record does not depend on the size.
//!
//! When sessions merge, the values of the smaller set move to the larger one. A value therefore moves at most
//! log2(records) times, and never if the records arrive in timestamp order.

use super::PlanTopologyBuilder;
use super::changes::{ASCENDING, write_sortable};
use crate::aggregates::AggregateCall;
use crate::expr::Expr;
use crate::value::{Row, Value};
use streams_dsl::{KeyValueStore, TaskError, WindowIndex, WindowIndexContext, WindowSegments};

#[cfg(test)]
mod tests;

/// The key of the entry that holds the ID of the next set.
const NEXT_ID: u8 = 0;
/// The key of the entry that holds the first segment whose sets have not been deleted.
const FIRST_SEGMENT: u8 = 1;
/// The first byte of the keys (segment, set ID), which list the sets in the order in which they expire.
const EXPIRY: u8 = 2;
/// The first byte of the keys (set ID, value).
const MEMBER: u8 = 3;

/// Maximum number of entries that are read from the store at a time.
const BATCH_ENTRIES: usize = 256;

type Context<'c, 't> = WindowIndexContext<'c, 't>;

/// A reference to a set. The state of a distinct count is an array with these fields, in this order. While sessions are
/// being merged, it has the fields of several sets.
#[derive(Clone, Copy)]
struct ValueSet {
    size: i64,
    id: i64,
    /// The segment with which the set expires.
    segment: i64,
}

impl ValueSet {
    fn all_in_state(state: &Value) -> Vec<ValueSet> {
        let Value::Array(fields) = state else {
            unreachable!("the state of a value set should be an array")
        };
        let read = |fields: &[Value]| match *fields {
            [
                Value::BigInt(size),
                Value::BigInt(id),
                Value::BigInt(segment),
            ] => ValueSet { size, id, segment },
            _ => unreachable!("a value set should have three integer fields"),
        };
        fields.chunks(3).map(read).collect()
    }

    fn to_state(self) -> Value {
        Value::Array([self.size, self.id, self.segment].map(Value::BigInt).into())
    }

    /// Returns the set that an [`EXPIRY`] key lists. The key does not contain the size, which is set to zero.
    fn from_expiry_key(key: &[u8]) -> ValueSet {
        let (segment, id) = key[1..].split_at(size_of::<i64>());
        ValueSet {
            size: 0,
            id: decode_number(id),
            segment: decode_number(segment),
        }
    }

    fn expiry_key(self) -> Vec<u8> {
        [
            prefixed(EXPIRY, self.segment).as_slice(),
            &self.id.to_be_bytes(),
        ]
        .concat()
    }
}

fn prefixed(kind: u8, number: i64) -> Vec<u8> {
    [[kind].as_slice(), &number.to_be_bytes()].concat()
}

struct ValueSets {
    /// The entries that start with [`EXPIRY`] or [`MEMBER`] have an empty value.
    entries: KeyValueStore<Vec<u8>, Vec<u8>>,
    /// The argument of each distinct count, with the index of its state.
    arguments: Vec<(usize, Expr)>,
}

impl PlanTopologyBuilder<'_> {
    /// Creates the index that computes the distinct counts among `calls`, whose states must start as empty arrays.
    pub(super) fn build_value_sets(
        &mut self,
        calls: &[AggregateCall],
    ) -> WindowIndex<Option<Row>, Row> {
        let mut arguments = Vec::new();
        for (index, call) in calls.iter().enumerate() {
            if call.is_count_distinct() {
                arguments.push((index, call.arguments[0].clone()));
            }
        }

        let name = self.next_store_name("sets");
        let entries = self.topology.key_value_store(&name);
        let sets = ValueSets {
            entries: entries.clone(),
            arguments,
        };

        WindowIndex::new(
            &entries,
            move |context, row: &Option<Row>, state: &mut Row, segments| {
                sets.update(context, row.as_ref(), state, segments)
            },
        )
    }
}

impl ValueSets {
    /// Adds a row's values to the sets of one window, after merging the sets of the sessions that the row connects.
    fn update(
        &self,
        context: &mut Context<'_, '_>,
        row: Option<&Row>,
        state: &mut Row,
        segments: WindowSegments,
    ) -> Result<(), TaskError> {
        let first_segment = self.expire(context, segments.oldest_retained)?;
        // A set in a segment that has already been deleted would never expire.
        let segment = first_segment.max(segments.current);

        for (index, argument) in &self.arguments {
            let sets = ValueSet::all_in_state(&state.0[*index]);
            let mut set = self.merge(context, sets, segment)?;

            let value = row.map_or(Value::Null, |row| argument.eval_or_null(&row.0));
            if !value.is_null() {
                let mut encoded = Vec::new();
                write_sortable(&value, ASCENDING, &mut encoded);
                self.insert(context, &mut set, &encoded)?;
            }

            state.0[*index] = set.to_state();
        }

        Ok(())
    }

    /// Merges `sets` into the largest of them, or creates a set if there are none. The result expires with `segment`.
    fn merge(
        &self,
        context: &mut Context<'_, '_>,
        mut sets: Vec<ValueSet>,
        segment: i64,
    ) -> Result<ValueSet, TaskError> {
        sets.sort_by_key(|set| set.size);
        let mut merged = match sets.pop() {
            Some(largest) if largest.segment == segment => largest,
            Some(largest) => {
                context.put(&self.entries, &largest.expiry_key(), None);
                self.schedule_expiry(context, ValueSet { segment, ..largest })
            }
            None => self.create(context, segment)?,
        };

        for smaller in sets {
            self.delete(context, smaller, Some(&mut merged))?;
        }

        Ok(merged)
    }

    /// Creates an empty set that expires with `segment`.
    fn create(&self, context: &mut Context<'_, '_>, segment: i64) -> Result<ValueSet, TaskError> {
        let id = self.read_number(context, NEXT_ID)?;
        self.write_number(context, NEXT_ID, id + 1);

        let set = ValueSet {
            size: 0,
            id,
            segment,
        };
        Ok(self.schedule_expiry(context, set))
    }

    fn schedule_expiry(&self, context: &mut Context<'_, '_>, set: ValueSet) -> ValueSet {
        context.put(&self.entries, &set.expiry_key(), Some(&Vec::new()));
        set
    }

    fn insert(
        &self,
        context: &mut Context<'_, '_>,
        set: &mut ValueSet,
        value: &[u8],
    ) -> Result<(), TaskError> {
        let key = [prefixed(MEMBER, set.id).as_slice(), value].concat();
        if context.get(&self.entries, &key)?.is_none() {
            context.put(&self.entries, &key, Some(&Vec::new()));
            set.size += 1;
        }
        Ok(())
    }

    /// Deletes a set. If `target` is given, the set's values are added to it.
    fn delete(
        &self,
        context: &mut Context<'_, '_>,
        set: ValueSet,
        mut target: Option<&mut ValueSet>,
    ) -> Result<(), TaskError> {
        context.put(&self.entries, &set.expiry_key(), None);

        let prefix = prefixed(MEMBER, set.id);
        let mut after = None::<Vec<u8>>;
        loop {
            let mut batch =
                context.scan_prefix(&self.entries, &prefix, after.as_deref(), BATCH_ENTRIES);
            for (key, _) in &batch {
                context.put(&self.entries, key, None);
                if let Some(target) = &mut target {
                    self.insert(context, target, &key[prefix.len()..])?;
                }
            }

            if batch.len() < BATCH_ENTRIES {
                return Ok(());
            }
            after = batch.pop().map(|(key, _)| key);
        }
    }

    /// Deletes the sets of the segments before `oldest_retained`. Returns the first segment that has not been deleted.
    fn expire(
        &self,
        context: &mut Context<'_, '_>,
        oldest_retained: i64,
    ) -> Result<i64, TaskError> {
        let first = self.read_number(context, FIRST_SEGMENT)?;
        if oldest_retained <= first {
            return Ok(first);
        }
        self.write_number(context, FIRST_SEGMENT, oldest_retained);

        let mut after = prefixed(EXPIRY, first);
        loop {
            let batch = context.scan_prefix(
                &self.entries,
                &[EXPIRY],
                Some(after.as_slice()),
                BATCH_ENTRIES,
            );
            if batch.is_empty() {
                return Ok(oldest_retained);
            }

            for (key, _) in batch {
                let set = ValueSet::from_expiry_key(&key);
                if set.segment >= oldest_retained {
                    return Ok(oldest_retained);
                }

                self.delete(context, set, None)?;
                after = key;
            }
        }
    }

    fn read_number(&self, context: &Context<'_, '_>, key: u8) -> Result<i64, TaskError> {
        Ok(context
            .get(&self.entries, &vec![key])?
            .map_or(0, |bytes| decode_number(&bytes)))
    }

    fn write_number(&self, context: &mut Context<'_, '_>, key: u8, number: i64) {
        context.put(
            &self.entries,
            &vec![key],
            Some(&number.to_be_bytes().to_vec()),
        );
    }
}

fn decode_number(bytes: &[u8]) -> i64 {
    i64::from_be_bytes(
        bytes
            .try_into()
            .expect("a stored number should have 8 bytes"),
    )
}
