//! A symmetric hash join with retractions.
//!
//! Each side stores its rows by join key. A change of one side is matched with the stored rows of the other, and is
//! then stored itself. Where a row's own presence in the result depends on having a match, the row is stored with the
//! number of different rows that match it.

use super::delta::{EMIT_ROWS, rows_to_emit, take_rows};
use super::expressions::{Expressions, InputSchema};
use super::state::{Counts, Entry, Multiset, NodeId, Transition, counts_of, put_entry};
use super::{Delta, DeltaBuilder, EncodedRows, Groups};
use crate::dataflow::operator::{Context, Emit, Operator};
use crate::error::{PlanResult, RunResult, ViewError};
use crate::functions::Functions;
use crate::plan::{self, JoinKind};
use datafusion::arrow::array::{ArrayRef, BooleanArray, new_null_array};
use datafusion::arrow::datatypes::DataType;
use sql_batch::widest_row_bytes;
use std::ops::Bound;
use std::sync::Arc;

/// The size of the stored rows from which their pairs are evaluated, even if they are few.
const CANDIDATE_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Side {
    Left,
    Right,
}

impl Side {
    fn other(self) -> Side {
        match self {
            Side::Left => Side::Right,
            Side::Right => Side::Left,
        }
    }
}

pub(super) struct Join {
    id: NodeId,
    kind: JoinKind,
    null_keys_match: bool,
    condition: Option<Expressions>,
    left: Input,
    right: Input,
}

struct Input {
    keys: Vec<usize>,
    types: Vec<DataType>,
}

/// Stored rows of the other side, and their pairs with changed rows of the same key.
#[derive(Default)]
struct Candidates {
    entries: Vec<Entry>,
    entry_bytes: usize,
    /// For each pair, the position of the changed row.
    changed_rows: Vec<u32>,
    /// For each pair, the position in `entries`.
    stored_rows: Vec<u32>,
}

/// A change of one side while it is being matched.
struct Change {
    side: Side,
    delta: Delta,
    widest_row_bytes: usize,
    /// For each row, 1 if it has appeared on its side, -1 if it has disappeared, and otherwise 0.
    presence_changes: Vec<i64>,
    /// For each row, the number of different rows of the other side that match it.
    matches: Vec<i64>,
}

/// A changed row that will be stored once its matches are known.
struct PendingEntry {
    row: usize,
    key: Vec<u8>,
    copies: i64,
}

impl Join {
    /// Compiles a join. Its condition reads the columns of the left side, followed by those of the right.
    pub(super) fn new(
        id: NodeId,
        join: &plan::Join,
        left_types: Vec<DataType>,
        right_types: Vec<DataType>,
        functions: &Functions,
    ) -> PlanResult<Join> {
        let pairs = InputSchema::new(&[&left_types[..], &right_types].concat(), functions)?;
        let condition = join
            .condition
            .as_ref()
            .map(|condition| pairs.compile_condition(condition));

        Ok(Join {
            id,
            kind: join.kind,
            null_keys_match: join.null_keys_match,
            condition: condition.transpose()?,
            left: Input {
                keys: join.left_keys.clone(),
                types: left_types,
            },
            right: Input {
                keys: join.right_keys.clone(),
                types: right_types,
            },
        })
    }

    fn input(&self, side: Side) -> &Input {
        match side {
            Side::Left => &self.left,
            Side::Right => &self.right,
        }
    }

    fn rows_of(&self, side: Side, key: &[u8]) -> Multiset {
        self.id.multiset(side as u16, key)
    }

    /// Returns whether the result has a row for each matching pair.
    fn emits_pairs(&self) -> bool {
        matches!(self.kind, JoinKind::Inner | JoinKind::Left | JoinKind::Full)
    }

    /// Returns whether the rows of `side` can be in the result on their own.
    fn counts_matches(&self, side: Side) -> bool {
        match self.kind {
            JoinKind::Inner => false,
            JoinKind::Full => true,
            JoinKind::Left | JoinKind::Semi | JoinKind::Anti | JoinKind::Mark => side == Side::Left,
        }
    }

    /// Pairs the changed `rows`, which share a key, with the `stored` rows of that key.
    fn probe(
        &self,
        change: &mut Change,
        rows: &[usize],
        stored: &Multiset,
        candidates: &mut Candidates,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()> {
        let mut last_key: Option<Vec<u8>> = None;

        loop {
            let from = last_key
                .as_deref()
                .map_or(Bound::Unbounded, Bound::Excluded);
            let is_full = candidates.fill(stored, from, rows, context)?;
            if !is_full {
                return Ok(());
            }

            // The store cannot change during a scan, so match what has been read, and resume after it.
            last_key = candidates.entries.last().map(|entry| entry.key.clone());
            self.match_candidates(change, std::mem::take(candidates), context, emit)?;
        }
    }

    /// Emits the pairs that match, and updates the match counts of both sides.
    fn match_candidates(
        &self,
        change: &mut Change,
        candidates: Candidates,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()> {
        if candidates.entries.is_empty() {
            return Ok(());
        }

        let other_side = change.side.other();
        let stored = self.decode_entries(other_side, &candidates.entries)?;

        let part_length = rows_to_emit(change.widest_row_bytes + widest_row_bytes(&stored.columns));
        let parts = candidates
            .changed_rows
            .chunks(part_length)
            .zip(candidates.stored_rows.chunks(part_length));

        let mut match_changes = vec![0; stored.len()];
        for (changed_rows, stored_rows) in parts {
            let pairs = pair_up(change, changed_rows, &stored, stored_rows)?;
            let is_match = match &self.condition {
                Some(condition) => condition.test(&pairs, context.rejects)?,
                None => BooleanArray::from(vec![true; pairs.len()]),
            };

            change.count_matches(changed_rows, stored_rows, &is_match, &mut match_changes);

            if self.emits_pairs() {
                emit(pairs.filter(&is_match)?, context)?;
            }
        }

        if self.counts_matches(other_side) {
            let singles = update_matches(&candidates.entries, &match_changes, context)?;
            emit(
                self.singles_to_result(other_side, &stored, &singles)?,
                context,
            )?;
        }
        Ok(())
    }

    /// Decodes stored rows of `side`. The weight of each row is its number of copies.
    fn decode_entries(&self, side: Side, entries: &[Entry]) -> RunResult<Delta> {
        let mut rows = DeltaBuilder::new(&self.input(side).types)?;
        for entry in entries {
            rows.push(&entry.row, entry.counts.copies)?;
        }
        Ok(rows.take()?)
    }

    /// Returns the change of the result that is due to `rows` of one side on their own.
    fn singles_to_result(&self, side: Side, rows: &Delta, singles: &[Single]) -> RunResult<Delta> {
        let is_in_result = |single: &&Single| match self.kind {
            JoinKind::Inner => false,
            JoinKind::Left | JoinKind::Full | JoinKind::Anti => !single.has_match,
            JoinKind::Semi => single.has_match,
            JoinKind::Mark => true,
        };
        let singles: Vec<&Single> = singles.iter().filter(is_in_result).collect();

        let positions: Vec<u32> = singles.iter().map(|single| single.row as u32).collect();
        let own = take_rows(&rows.columns, &positions)?;

        let columns = match self.kind {
            JoinKind::Semi | JoinKind::Anti => own,
            JoinKind::Mark => {
                let marks =
                    BooleanArray::from_iter(singles.iter().map(|single| Some(single.has_match)));
                [own, vec![Arc::new(marks)]].concat()
            }
            JoinKind::Inner | JoinKind::Left | JoinKind::Full => {
                let nulls = self
                    .input(side.other())
                    .types
                    .iter()
                    .map(|ty| new_null_array(ty, singles.len()));
                left_then_right(side, own, nulls.collect())
            }
        };

        Ok(Delta::new(
            columns,
            singles.iter().map(|single| single.weight).collect(),
        ))
    }

    /// Matches and stores the rows of `change`, which have these encodings.
    fn apply_change(
        &self,
        change: &mut Change,
        encoded: &EncodedRows,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()> {
        let side = change.side;
        let key_writer = change.delta.writer(&self.input(side).keys)?;
        let keys = change.delta.keys(&self.input(side).keys)?;

        let mut pending = Vec::new();
        let mut candidates = Candidates::default();
        for rows in Groups::of(&keys).members().iter() {
            // Such a row can never have a match, so it need not be stored.
            if !self.null_keys_match && key_writer.has_null(rows[0]) {
                continue;
            }

            let key = keys.get(rows[0]);
            let own_rows = self.rows_of(side, key);
            let probing =
                self.prepare_rows(change, rows, &own_rows, encoded, &mut pending, context)?;
            if !probing.is_empty() {
                let other_rows = self.rows_of(side.other(), key);
                self.probe(
                    change,
                    &probing,
                    &other_rows,
                    &mut candidates,
                    context,
                    emit,
                )?;
            }
        }
        self.match_candidates(change, candidates, context, emit)?;

        // The match counts are complete only now that all candidates have been matched.
        for entry in pending {
            let counts = Counts {
                copies: entry.copies,
                matches: if self.counts_matches(side) {
                    change.matches[entry.row]
                } else {
                    0
                },
            };
            put_entry(context.store, &entry.key, counts, encoded.get(entry.row));
        }
        Ok(())
    }

    /// Adds the new number of copies of each of `rows`, which belong in `own_rows`, to `pending`. Returns the rows that
    /// must be paired with the other side.
    fn prepare_rows(
        &self,
        change: &mut Change,
        rows: &[usize],
        own_rows: &Multiset,
        encoded: &EncodedRows,
        pending: &mut Vec<PendingEntry>,
        context: &Context<'_>,
    ) -> RunResult<Vec<usize>> {
        let mut probing = Vec::with_capacity(rows.len());

        for &row in rows {
            let entry_key = own_rows.key(&[], encoded.get(row));
            let counts = counts_of(context.store, &entry_key)?;
            let transition = Transition::new(counts.copies, change.delta.weights[row])?;
            change.presence_changes[row] = transition.presence_change();

            // Without pairs, another copy of a row changes nothing on the other side.
            if self.emits_pairs() || transition.presence_change() != 0 {
                probing.push(row);
            } else {
                change.matches[row] = counts.matches;
            }

            pending.push(PendingEntry {
                row,
                key: entry_key,
                copies: transition.after,
            });
        }

        Ok(probing)
    }
}

impl Operator for Join {
    /// Joins a change of one side with the stored rows of the other. Also emits the changed rows on their own, if this
    /// kind of join has such results.
    fn apply(
        &self,
        port: usize,
        delta: Delta,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()> {
        let side = if port == 0 { Side::Left } else { Side::Right };
        let (delta, encoded) = delta.consolidate()?;

        let mut change = Change {
            side,
            widest_row_bytes: widest_row_bytes(&delta.columns),
            presence_changes: vec![0; delta.len()],
            matches: vec![0; delta.len()],
            delta,
        };
        self.apply_change(&mut change, &encoded, context, emit)?;

        if !self.counts_matches(side) {
            return Ok(());
        }

        let single = |row: usize| Single {
            row,
            has_match: change.matches[row] > 0,
            weight: change.delta.weights[row],
        };
        let singles: Vec<Single> = (0..change.delta.len()).map(single).collect();
        emit(
            self.singles_to_result(side, &change.delta, &singles)?,
            context,
        )
    }
}

/// Copies of a row of one side that are added or removed, with whether they have a match.
struct Single {
    row: usize,
    has_match: bool,
    weight: i64,
}

impl Candidates {
    /// Adds the `stored` rows from `from` on, each paired with all changed `rows`. Returns true if it stopped because
    /// the candidates are full, and false if the stored rows ended.
    fn fill(
        &mut self,
        stored: &Multiset,
        from: Bound<&[u8]>,
        rows: &[usize],
        context: &Context<'_>,
    ) -> RunResult<bool> {
        let mut pair_count = self.changed_rows.len();
        let mut entry_bytes = self.entry_bytes;
        let mut is_full = false;

        let entries = stored.scan(context.store, from, |entry| {
            pair_count += rows.len();
            entry_bytes += entry.row.len();
            is_full = pair_count >= EMIT_ROWS || entry_bytes >= CANDIDATE_BYTES_MAX;
            !is_full
        })?;

        for entry in entries {
            self.add(entry, rows);
        }
        Ok(is_full)
    }

    fn add(&mut self, entry: Entry, changed_rows: &[usize]) {
        self.changed_rows
            .extend(changed_rows.iter().map(|row| *row as u32));
        self.stored_rows
            .resize(self.changed_rows.len(), self.entries.len() as u32);

        self.entry_bytes += entry.row.len();
        self.entries.push(entry);
    }
}

fn left_then_right(side: Side, own: Vec<ArrayRef>, other: Vec<ArrayRef>) -> Vec<ArrayRef> {
    match side {
        Side::Left => [own, other].concat(),
        Side::Right => [other, own].concat(),
    }
}

impl Change {
    /// Counts the pairs of `changed_rows` and `stored_rows` for which `is_match` is true. Adds the effect on each
    /// stored row to `match_changes`.
    fn count_matches(
        &mut self,
        changed_rows: &[u32],
        stored_rows: &[u32],
        is_match: &BooleanArray,
        match_changes: &mut [i64],
    ) {
        for (pair, outcome) in is_match.iter().enumerate() {
            if outcome != Some(true) {
                continue;
            }

            let changed_row = changed_rows[pair] as usize;
            // Match counts are numbers of different rows, so they ignore how many copies a row has.
            self.matches[changed_row] += 1;
            match_changes[stored_rows[pair] as usize] += self.presence_changes[changed_row];
        }
    }
}

/// Returns a row for each pair of a position in `changed_rows` and one in `stored_rows`.
fn pair_up(
    change: &Change,
    changed_rows: &[u32],
    stored: &Delta,
    stored_rows: &[u32],
) -> RunResult<Delta> {
    let mut weights = Vec::with_capacity(changed_rows.len());
    for (changed_row, stored_row) in changed_rows.iter().zip(stored_rows) {
        let weight = change.delta.weights[*changed_row as usize]
            .checked_mul(stored.weights[*stored_row as usize]);
        weights.push(weight.ok_or(ViewError::TooManyCopies)?);
    }

    let changed_columns = take_rows(&change.delta.columns, changed_rows)?;
    let stored_columns = take_rows(&stored.columns, stored_rows)?;
    Ok(Delta::new(
        left_then_right(change.side, changed_columns, stored_columns),
        weights,
    ))
}

/// Adds `match_changes` to the match counts of `entries`. Returns a removal and an addition for each row that gets its
/// first match or loses its last.
fn update_matches(
    entries: &[Entry],
    match_changes: &[i64],
    context: &mut Context<'_>,
) -> RunResult<Vec<Single>> {
    let mut singles = Vec::new();

    for (row, entry) in entries.iter().enumerate() {
        if match_changes[row] == 0 {
            continue;
        }

        let matches = Transition::new(entry.counts.matches, match_changes[row])?;
        let counts = Counts {
            matches: matches.after,
            ..entry.counts
        };
        put_entry(context.store, &entry.key, counts, &entry.row);

        if matches.presence_change() != 0 {
            let single = |match_count: i64, weight: i64| Single {
                row,
                has_match: match_count > 0,
                weight,
            };
            singles.extend([
                single(matches.before, -counts.copies),
                single(matches.after, counts.copies),
            ]);
        }
    }
    Ok(singles)
}
