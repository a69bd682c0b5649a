//! Row changes, the common input of the operators that can retract a row, and the sortable keys of their stores.

use super::{PlanTopologyBuilder, RowStream, RowTable, SerializedKey, StreamOrTable};
use crate::ast::SortKey;
use crate::decimal::{MAX_PRECISION, power_of_ten};
use crate::value::{Row, Value};
use std::sync::Arc;
use streams_dsl::{
    Datum, DeserializationError, KStream, KeyValueStore, Processor, ProcessorContext, Record,
    SkipReason, TaskError,
};

/// An insertion, update or deletion of one row. A stream has only insertions.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct RowChange {
    /// The index of the operator's input that the row belongs to.
    pub(super) input: u8,
    /// The row's key in its table, or `None` for an event of a stream.
    pub(super) id: Option<SerializedKey>,
    pub(super) old: Option<Row>,
    pub(super) new: Option<Row>,
}

impl RowChange {
    /// Returns the change for an event of a stream.
    pub(super) fn for_event(input: u8, row: Option<Row>) -> RowChange {
        RowChange {
            input,
            id: None,
            old: None,
            new: row,
        }
    }
}

/// The encoding is the input's index, followed by the other fields as blocks. A block is a 4-byte length and that many
/// bytes. The length -1 means `None`.
impl Datum for RowChange {
    fn encode(&self, bytes: &mut Vec<u8>) {
        bytes.push(self.input);
        write_block(self.id.as_ref(), bytes);
        write_block(self.old.as_ref(), bytes);
        write_block(self.new.as_ref(), bytes);
    }

    fn decode(bytes: &[u8]) -> Result<RowChange, DeserializationError> {
        let (&input, mut rest) = bytes.split_first().ok_or_else(truncated)?;
        Ok(RowChange {
            input,
            id: read_block(&mut rest)?,
            old: read_block(&mut rest)?,
            new: read_block(&mut rest)?,
        })
    }
}

/// Converts a row from a query's repartition topic to a JSON array. Returns `None` if the bytes are not such a row.
#[must_use]
pub fn internal_row_to_json(bytes: &[u8]) -> Option<Vec<u8>> {
    let row = match Row::decode(bytes) {
        Ok(row) => row,
        Err(_) => RowChange::decode(bytes).ok()?.new?,
    };
    Some(crate::skipped::row_to_json(&row))
}

fn truncated() -> DeserializationError {
    DeserializationError("the encoded row change is truncated".to_owned())
}

fn write_block<T: Datum>(value: Option<&T>, bytes: &mut Vec<u8>) {
    let start = bytes.len();
    bytes.extend_from_slice(&(-1_i32).to_be_bytes());
    if let Some(value) = value {
        value.encode(bytes);
        let length =
            i32::try_from(bytes.len() - start - 4).expect("a row should be smaller than 2 GiB");
        bytes[start..start + 4].copy_from_slice(&length.to_be_bytes());
    }
}

fn read_block<T: Datum>(bytes: &mut &[u8]) -> Result<Option<T>, DeserializationError> {
    let (length, rest) = bytes.split_first_chunk::<4>().ok_or_else(truncated)?;
    let Ok(length) = usize::try_from(i32::from_be_bytes(*length)) else {
        *bytes = rest;
        return Ok(None);
    };

    let (block, rest) = rest.split_at_checked(length).ok_or_else(truncated)?;
    *bytes = rest;
    T::decode(block).map(Some)
}

/// A row with the key that it is routed by.
#[derive(Clone, PartialEq)]
pub(super) struct KeyedRow {
    pub(super) key: Vec<u8>,
    pub(super) row: Row,
}

impl Datum for KeyedRow {
    fn encode(&self, bytes: &mut Vec<u8>) {
        write_block(Some(&self.key), bytes);
        self.row.encode(bytes);
    }

    fn decode(mut bytes: &[u8]) -> Result<KeyedRow, DeserializationError> {
        let key: Vec<u8> = read_block(&mut bytes)?.ok_or_else(truncated)?;
        Ok(KeyedRow {
            key,
            row: Row::decode(bytes)?,
        })
    }
}

/// The destination of an input row.
pub(super) enum Route {
    /// The row is sent on with this key and these columns.
    To(KeyedRow),
    /// The row is dropped and counted as skipped, because its key is `NULL`.
    NullKey,
    /// The row is dropped because it fails a condition.
    Filtered,
}

type Router = Arc<dyn Fn(&Row) -> Route + Send + Sync>;

impl PlanTopologyBuilder<'_> {
    /// Converts a stream or table to changes with the keys that `route` returns. An update that changes this key
    /// becomes a deletion and an insertion. The caller must repartition the result. An event with [`Route::NullKey`]
    /// gets a null key, which the repartitioning counts, or passes on if an outer join follows.
    pub(super) fn build_changes(
        &mut self,
        flow: StreamOrTable,
        input: u8,
        route: impl Fn(&Row) -> Route + Send + Sync + 'static,
    ) -> KStream<SerializedKey, RowChange> {
        match flow {
            StreamOrTable::Events(events) => events.flat_map(move |_, row: &Option<Row>| {
                let (key, new) = match route(row.as_ref()?) {
                    Route::To(KeyedRow { key, row }) => (Some(key), Some(row)),
                    Route::NullKey => (None, None),
                    Route::Filtered => return None,
                };
                Some((key, RowChange::for_event(input, new)))
            }),
            StreamOrTable::Rows(rows) => {
                let name = self.next_store_name("previous");
                let route: Router = Arc::new(route);
                let previous: KeyValueStore<SerializedKey, KeyedRow> =
                    self.topology.key_value_store(&name);

                rows.to_stream().process(&[&name], move || TableChanges {
                    input,
                    route: route.clone(),
                    previous: previous.clone(),
                })
            }
        }
    }

    /// Converts an operator's output to a table. All updates of a key come from one task, so they are repartitioned
    /// only if a join looks up the table by key.
    pub(super) fn build_result_table(&mut self, updates: &RowStream, kind: &str) -> RowTable {
        let store = self.next_store_name(kind);
        if self.is_inside_join {
            updates.to_table(store)
        } else {
            updates.mark_as_partitioned().to_table(store)
        }
    }
}

/// Pairs each update of a table with the row that it replaces. The old values of the streams library are not used,
/// because an aggregation reports its initial state as the old value of a new row.
struct TableChanges {
    input: u8,
    route: Router,
    previous: KeyValueStore<SerializedKey, KeyedRow>,
}

impl Processor<SerializedKey, Option<Row>> for TableChanges {
    type Key = SerializedKey;
    type Value = RowChange;

    /// Forwards the change between the previous and the new state of a table's row, after routing both.
    fn process(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Self::Key, Self::Value>,
        record: Record<'_, SerializedKey, Option<Row>>,
    ) -> Result<(), TaskError> {
        let id = record.key.expect("a table's row should have a key");
        let old = context.get(&self.previous, id)?;

        let new = match record.value.as_ref().map(|row| (self.route)(row)) {
            Some(Route::To(new)) => Some(new),
            Some(Route::NullKey) => {
                context.report_skip(SkipReason::NullKey);
                None
            }
            Some(Route::Filtered) | None => None,
        };

        if old == new {
            return Ok(());
        }
        context.put(&self.previous, id, new.as_ref());

        let input = self.input;
        let change = |old: Option<Row>, new: Option<Row>| RowChange {
            input,
            id: Some(id.clone()),
            old,
            new,
        };

        match (old, new) {
            (Some(old), Some(new)) if old.key == new.key => {
                context.forward(&new.key, &change(Some(old.row), Some(new.row)))
            }
            // A row that moves to another key is deleted there first, and then inserted.
            (old, new) => {
                if let Some(old) = old {
                    context.forward(&old.key, &change(Some(old.row), None))?;
                }
                if let Some(new) = new {
                    context.forward(&new.key, &change(None, Some(new.row)))?;
                }
                Ok(())
            }
        }
    }
}

/// Generates increasing IDs for the events of a stream. The IDs are reserved in blocks, so that most of them need no
/// write to the changelog. Every ID in use is below the stored end of the block, also after an aborted transaction.
#[derive(Default)]
pub(super) struct EventIds {
    next: Option<i64>,
}

impl EventIds {
    const BLOCK_SIZE: i64 = 4096;

    /// Returns the ID of the changed row. No other key of `store` may start with the byte 255.
    pub(super) fn id_of(
        &mut self,
        context: &mut ProcessorContext<'_, '_, Option<SerializedKey>, Option<Row>>,
        store: &KeyValueStore<Vec<u8>, Row>,
        change: &RowChange,
    ) -> Result<Vec<u8>, TaskError> {
        if let Some(id) = &change.id {
            return Ok(id.clone());
        }

        let block_end_key = vec![u8::MAX];
        let stored = context.get(store, &block_end_key)?;
        let block_end = stored.and_then(|row| row.0[0].as_i64()).unwrap_or(0);

        // A new task does not know which IDs of the stored block are in use, so it starts after that block.
        let id = self.next.unwrap_or(block_end);
        if id >= block_end {
            let new_block_end = Row(vec![Value::BigInt(id + EventIds::BLOCK_SIZE)]);
            context.put(store, &block_end_key, Some(&new_block_end));
        }

        self.next = Some(id + 1);
        Ok(id.to_be_bytes().to_vec())
    }
}

/// The order in which values are encoded when only their equality matters.
pub(super) const ASCENDING: SortKey = SortKey {
    is_descending: false,
    nulls_first: true,
};

/// Appends an encoding whose bytes sort in the given order. Among values of one type, equal values have equal
/// encodings, and no encoding is a prefix of another. The first byte is 0, 1 or 2.
pub(super) fn write_sortable(value: &Value, order: SortKey, bytes: &mut Vec<u8>) {
    if value.is_null() {
        bytes.push(if order.nulls_first { 0 } else { 2 });
        return;
    }

    bytes.push(1);
    let start = bytes.len();

    // Flipping the sign bit makes signed integers sort as unsigned bytes.
    match value {
        Value::Null => unreachable!("NULL should have been written above"),
        Value::Boolean(value) => bytes.push(u8::from(*value)),
        Value::Int(number) | Value::Date(number) | Value::Time(number) => {
            bytes.extend_from_slice(&(number ^ i32::MIN).to_be_bytes());
        }
        Value::BigInt(number) | Value::Timestamp(number) => {
            bytes.extend_from_slice(&(number ^ i64::MIN).to_be_bytes())
        }
        Value::Double(number) => bytes.extend_from_slice(&sortable_bits(*number).to_be_bytes()),
        Value::Decimal(number) => write_decimal(number.unscaled, number.scale, bytes),
        Value::Text(text) => write_terminated(text.as_bytes(), bytes),
        Value::Bytes(block) => write_terminated(block, bytes),
        Value::Array(items) | Value::Struct(items) => write_items(items.iter(), bytes),
        Value::Map(pairs) => write_items(pairs.iter().flat_map(|(key, value)| [key, value]), bytes),
    }

    if order.is_descending {
        // Inverting the bytes reverses their order. The first byte is excluded, because the position of
        // NULL does not depend on the direction.
        for byte in &mut bytes[start..] {
            *byte = !*byte;
        }
    }
}

/// Maps a floating-point number to an integer with the same order.
fn sortable_bits(number: f64) -> u64 {
    const SIGN_BIT: u64 = 1 << 63;

    // Adding zero turns -0 into 0. Every NaN becomes the largest value, as in PostgreSQL.
    let bits = if number.is_nan() {
        u64::MAX >> 1
    } else {
        (number + 0.0).to_bits()
    };

    let is_negative = bits & SIGN_BIT != 0;
    if is_negative { !bits } else { bits | SIGN_BIT }
}

/// Appends the integer part of a decimal, and then its fraction at the maximum scale.
fn write_decimal(unscaled: i128, scale: u32, bytes: &mut Vec<u8>) {
    let power =
        |exponent: u32| power_of_ten(exponent.min(MAX_PRECISION)).expect("38 digits should fit");

    let unit = power(scale);
    let integer = unscaled / unit;
    let fraction = unscaled % unit * power(MAX_PRECISION.saturating_sub(scale));

    bytes.extend_from_slice(&(integer ^ i128::MIN).to_be_bytes());
    bytes.extend_from_slice(&(fraction ^ i128::MIN).to_be_bytes());
}

/// Appends `block` and the terminator `0 0`. A zero in `block` is written as `0 255`.
pub(super) fn write_terminated(block: &[u8], bytes: &mut Vec<u8>) {
    for byte in block {
        bytes.push(*byte);
        if *byte == 0 {
            bytes.push(u8::MAX);
        }
    }
    bytes.extend_from_slice(&[0, 0]);
}

fn write_items<'v>(items: impl Iterator<Item = &'v Value>, bytes: &mut Vec<u8>) {
    for item in items {
        write_sortable(
            item,
            SortKey {
                is_descending: false,
                nulls_first: false,
            },
            bytes,
        );
    }
    bytes.push(0);
}

#[cfg(test)]
mod tests {
    use super::{ASCENDING, RowChange, SortKey, write_sortable};
    use crate::decimal::Decimal;
    use crate::value::{Row, Value};
    use streams_dsl::Datum;

    fn sortable(value: &Value, order: SortKey) -> Vec<u8> {
        let mut bytes = Vec::new();
        write_sortable(value, order, &mut bytes);
        bytes
    }

    #[test]
    fn sortable_encoding_orders_like_the_values() {
        let decimal =
            |text: &str| Value::decimal(Decimal::parse(text).expect("the decimal should parse"));
        let array =
            |items: &[i32]| Value::from(items.iter().copied().map(Value::Int).collect::<Vec<_>>());
        let lists = [
            [i64::MIN, -1, 0, 256].map(Value::BigInt).to_vec(),
            [f64::NEG_INFINITY, -1.5, -0.0, 0.0, 2.0]
                .map(Value::Double)
                .to_vec(),
            ["-1.5", "-1.25", "-0.5", "0", "1.5", "1.50", "10"]
                .map(decimal)
                .to_vec(),
            ["", "\0", "a", "a\0", "ab", "b"].map(Value::from).to_vec(),
            vec![array(&[]), array(&[-1]), array(&[-1, 0]), array(&[2])],
        ];
        let descending = SortKey {
            is_descending: true,
            nulls_first: false,
        };
        for list in &lists {
            for (a, b) in list.iter().flat_map(|a| list.iter().map(move |b| (a, b))) {
                assert_eq!(
                    sortable(a, ASCENDING).cmp(&sortable(b, ASCENDING)),
                    a.cmp(b),
                    "{a:?} and {b:?}"
                );
                assert_eq!(
                    sortable(a, descending).cmp(&sortable(b, descending)),
                    b.cmp(a),
                    "{a:?} and {b:?}"
                );
            }
        }
    }

    #[test]
    fn internal_rows_and_row_changes_are_shown_as_json() {
        let row = Row(vec![Value::Int(1), Value::Null, Value::text("a")]);
        let (mut plain, mut change) = (Vec::new(), Vec::new());
        row.encode(&mut plain);
        RowChange {
            input: 0,
            id: None,
            old: None,
            new: Some(row),
        }
        .encode(&mut change);
        for bytes in [plain, change] {
            assert_eq!(
                super::internal_row_to_json(&bytes).as_deref(),
                Some(&br#"[1,null,"a"]"#[..])
            );
        }
        assert_eq!(super::internal_row_to_json(b"text"), None);
    }

    #[test]
    fn row_changes_round_trip_and_reject_truncation() {
        let change = RowChange {
            input: 1,
            id: Some(Vec::new()),
            old: None,
            new: Some(Row(vec!["a".into()])),
        };
        let mut bytes = Vec::new();
        change.encode(&mut bytes);
        assert_eq!(RowChange::decode(&bytes), Ok(change));
        assert!((0..bytes.len()).all(|end| RowChange::decode(&bytes[..end]).is_err()));
    }
}
