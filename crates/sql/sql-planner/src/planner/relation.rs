//! The input relation of a query: one source, or a join of several.

use crate::ast::{FromClause, Join, JoinKind, WithinClause};
use crate::compile::{Column, ColumnRole, UserDefinedTypes};
use crate::error::{Result, SqlError, error_at};
use crate::expr::{Clock, Expr};
use crate::formats::{Format, SerdeLayout};
use crate::planner::plan::Plan;
use crate::source::{KeyWindowType, PSEUDO_COLUMNS, Source};
use conditions::{JoinConditions, combine_with_and};
pub(crate) use over_aggregation::OverAggregation;
pub(crate) use ranking::Ranking;
use std::sync::Arc;
pub(crate) use subqueries::{Subquery, SubqueryLookup};
pub(crate) use unbounded_join::UnboundedJoin;

mod conditions;
mod over_aggregation;
mod queries;
mod ranking;
mod subqueries;
mod temporal_join;
mod unbounded_join;

/// A stream or table of rows with named columns.
#[derive(Debug)]
pub(crate) struct Relation {
    pub(crate) node: RelationNode,
    pub(crate) columns: Vec<Column>,
    pub(crate) is_table: bool,
    /// The serialization format and columns of the record keys.
    pub(crate) key: SerdeLayout,
    pub(crate) window: Option<KeyWindowType>,
    /// For each key column, the expressions that are known to have the same value as that column. The first of these
    /// expressions that is a plain column reference gives the key column its name.
    pub(crate) keys: Vec<Vec<Expr>>,
    /// The first source in the `FROM` clause. The query's output uses this source's serialization formats by default.
    pub(crate) first_source: Arc<Source>,
}

#[derive(Debug)]
pub(crate) enum RelationNode {
    /// A source, and which of its columns are used.
    Source(Arc<Source>, Vec<bool>),
    Join(Box<JoinedRelation>),
    UnboundedJoin(Box<UnboundedJoin>),
    Ranking(Box<Ranking>),
    OverAggregation(Box<OverAggregation>),
    /// The union of the rows of these queries.
    Queries(Vec<Plan>),
    /// The latest window of each key of a windowed table.
    LatestWindowPerKey(Box<Relation>),
    /// The union of the tables that these queries produce. A generated key is appended to each row as the last column.
    KeyedUnion(Vec<Plan>),
    /// The input rows with duplicates removed. If the input is a table, a generated key is appended to each row as the
    /// last column.
    Distinct(Box<Relation>),
    /// The rows of an outer query, each with the result of a subquery appended as the last column.
    Subquery(Box<Subquery>),
}

/// The join strategy.
#[derive(Clone, Debug)]
pub(crate) enum JoinStrategy {
    /// Stream-stream join within a time window.
    Streams(WithinClause),
    /// Stream-table join: each record is matched with the table's current row.
    StreamTable,
    /// Stream-table join in which each record is matched with the version of the row at the record's event time.
    Temporal,
    /// Table-table join on the primary key.
    TableTable,
    /// Table-table join on a foreign key.
    ForeignKey,
}

#[derive(Debug)]
pub(crate) struct JoinedRelation {
    pub(crate) left: Relation,
    pub(crate) right: Relation,
    pub(crate) kind: JoinKind,
    pub(crate) strategy: JoinStrategy,
    /// The expressions that the join compares for equality: one list for the left side and one for the right. Each list
    /// is evaluated against its own side's row.
    pub(crate) join_key_exprs: [Vec<Expr>; 2],
    /// Additional join condition, over the combined row.
    pub(crate) extra_condition: Option<Expr>,
    /// For each side, whether it must be rekeyed before the join.
    pub(crate) needs_rekey: [bool; 2],
    pub(crate) key: SerdeLayout,
    /// Whether the join key is appended to the joined row as extra columns. This is needed if no column of either side
    /// is guaranteed to hold the key.
    pub(crate) has_synthetic_key: bool,
}

/// Resolves sources by name.
pub(crate) trait SourceResolver {
    fn source(&self, from: &FromClause) -> Result<Arc<Source>>;
    fn types(&self) -> &UserDefinedTypes;
    fn clock(&self) -> Clock;
    /// Returns the value of a `SET` property.
    fn setting(&self, name: &str) -> Option<&str>;
    /// Returns false for a query whose existing state keeps the values of `COUNT(DISTINCT)` inside each group.
    fn indexes_distinct_values(&self) -> bool;
    /// Returns false for a query whose existing state keeps those values inside each hopping or session window.
    fn has_value_sets(&self) -> bool;
}

impl Relation {
    fn from_source(source: Arc<Source>, alias: &str) -> Relation {
        let columns = source.input_columns(alias);
        Relation {
            is_table: source.is_table,
            key: source.key.internal_key_layout(),
            window: source.window,
            keys: (0..source.key_column_count())
                .map(|at| vec![Expr::column(at, source.columns[at].data_type.clone())])
                .collect(),
            node: RelationNode::Source(source.clone(), vec![false; columns.len()]),
            columns,
            first_source: source,
        }
    }

    /// Converts a windowed table to a non-windowed table that contains only the latest window of each key.
    fn latest_window_per_key(self, at: usize) -> Result<Relation> {
        if !self.is_table || self.window.is_none() {
            let hint = "it selects the newest window of each key, so remove LATEST if the source has no windows";
            return error_at(at, format!("LATEST requires a windowed table: {hint}"));
        }
        let (columns, keys) = (self.columns.clone(), self.keys.clone());
        let (key, first_source) = (self.key.clone(), self.first_source.clone());
        Ok(Relation {
            columns,
            is_table: true,
            key,
            window: None,
            keys,
            first_source,
            node: RelationNode::LatestWindowPerKey(Box::new(self)),
        })
    }

    /// Plans a `FROM` clause with its joins. `is_persistent` is true if the results are written to a topic.
    pub(crate) fn plan_from_clause(
        sources: &dyn SourceResolver,
        from: &FromClause,
        joins: &[Join],
        is_persistent: bool,
    ) -> Result<Relation> {
        let one = |from: &FromClause| -> Result<Relation> {
            if !from.queries.is_empty() {
                return Relation::from_queries(sources, from, is_persistent);
            }
            let source = sources.source(from)?;
            let alias = from
                .alias
                .as_ref()
                .map_or(&source.name, |alias| &alias.text);
            let relation = Relation::from_source(source.clone(), alias);
            if from.latest_window_only {
                relation.latest_window_per_key(from.name.position)
            } else {
                Ok(relation)
            }
        };
        let mut relation = one(from)?;
        for join in joins {
            let right = one(&join.source)?;
            let alias = &right.columns[0].table;
            if relation.columns.iter().any(|column| column.table == *alias) {
                return error_at(
                    join.source.name.position,
                    format!("duplicate source name {alias}; add an alias: JOIN {alias} b"),
                );
            }
            if let Some(time) = &join.source.as_of {
                relation = relation.join_temporal(sources, join, right, time)?;
                continue;
            }
            let is_unbounded = join.within.is_none() && !relation.is_table && !right.is_table;
            let join_with = if is_unbounded {
                Relation::join_unbounded
            } else {
                Relation::join
            };
            relation = join_with(relation, sources, join, right)?;
        }
        Ok(relation)
    }

    /// Returns whether the relation is a join that ksqlDB does not have. Such a join does not add the names of its
    /// sources to the names of result columns, except to tell apart the columns of `*`.
    pub(crate) fn is_standard_join(&self) -> bool {
        match &self.node {
            RelationNode::Join(join) => matches!(join.strategy, JoinStrategy::Temporal),
            node => matches!(node, RelationNode::UnboundedJoin(_)),
        }
    }

    /// Returns whether the records are keyed by exactly these expressions, in this order.
    fn is_keyed_by(&self, on: &[Expr]) -> bool {
        let is_key = |(equal, one): (&Vec<Expr>, &Expr)| equal.contains(one);
        !self.keys.is_empty() && self.keys.len() == on.len() && self.keys.iter().zip(on).all(is_key)
    }

    fn join(self, sources: &dyn SourceResolver, join: &Join, right: Relation) -> Result<Relation> {
        let left = self;
        let mut conditions = JoinConditions::analyze(sources, &left, &right, &join.on)?;
        if right.is_table {
            conditions.match_key_columns(&right.keys);
        } else {
            // Sort the equality conditions to match the order of the left side's key columns. The order in which they
            // were written in `ON` does not matter, but their order in this list determines the column order of the
            // join key.
            let key_index =
                |[one, _]: &[Expr; 2]| left.keys.iter().position(|equal| equal.contains(one));
            conditions
                .equi_pairs
                .sort_by_key(|pair| key_index(pair).unwrap_or(usize::MAX));
        }
        let on = [0, 1].map(|side| {
            conditions
                .equi_pairs
                .iter()
                .map(|pair| pair[side].clone())
                .collect::<Vec<Expr>>()
        });
        let also = combine_with_and(conditions.residual_conditions);
        let strategy = left.choose_join_strategy(join, &right, &on)?;
        if also.is_some() {
            check_extra_condition(join, &strategy)?;
        }
        let sides = [&left, &right];
        let is_keyed = [0, 1].map(|side| sides[side].is_keyed_by(&on[side]));
        // The key stays windowed only if both sides have the same window type.
        let keeps_windows = is_keyed == [true; 2] && left.window == right.window;
        let stays = |side: usize| is_keyed[side] && (keeps_windows || sides[side].window.is_none());
        let lead = if right.is_table && stays(1) || !stays(0) && stays(1) {
            1
        } else {
            0
        };
        let mut key = sides[lead].key.clone();
        key.columns = on[lead]
            .iter()
            .enumerate()
            .map(|(at, one)| (format!("K{at}"), one.ty.clone()))
            .collect();
        key.wraps_single_value = key.columns.len() != 1;
        if stays(lead) && key.wraps_single_value {
            // The bytes of a JSON key contain the names of its columns, so the other side must use the same ones.
            for (column, existing) in key.columns.iter_mut().zip(&sides[lead].key.columns) {
                column.0.clone_from(&existing.0);
            }
        }
        if key.format == Format::None || key.check_columns_supported(join.pos, true).is_err() {
            if stays(lead) {
                key.check_columns_supported(join.pos, true)?;
            }
            key.format = Format::Json;
            key.check_columns_supported(join.pos, true)?;
        }
        let rekeys = [0, 1].map(|side| !stays(side) || !sides[side].key.has_same_encoding(&key));
        if let JoinStrategy::ForeignKey = strategy {
            return Ok(Relation::build_join(
                left,
                right,
                join.kind,
                strategy,
                (on, also),
                [false; 2],
                key,
                None,
            ));
        }
        let window = if keeps_windows { left.window } else { None };
        Ok(Relation::build_join(
            left,
            right,
            join.kind,
            strategy,
            (on, also),
            rekeys,
            key,
            Some(window),
        ))
    }

    fn choose_join_strategy(
        &self,
        join: &Join,
        right: &Relation,
        on: &[Vec<Expr>; 2],
    ) -> Result<JoinStrategy> {
        if let Some(within) = &join.within {
            if self.is_table || right.is_table {
                return error_at(
                    join.pos,
                    "WITHIN applies only to stream-stream joins; a table join uses the current row, so remove it",
                );
            }
            return Ok(JoinStrategy::Streams(within.clone()));
        }
        let (name, other) = (&self.columns[0].table, &right.columns[0].table);
        match (self.is_table, right.is_table) {
            (false, false) => {
                unreachable!("a stream-stream join without WITHIN should be an unbounded join")
            }
            (true, false) => error_at(
                join.pos,
                format!(
                    "the stream must be on the left of a stream-table join; use FROM {other} JOIN {name}"
                ),
            ),
            (is_table, true) => {
                let keys: Vec<&str> = right
                    .key
                    .columns
                    .iter()
                    .map(|(name, _)| name.as_str())
                    .collect();
                let has_same_windows = self.window == right.window && self.is_keyed_by(&on[0]);
                if right.window.is_some() && !has_same_windows {
                    return error_at(
                        join.pos,
                        format!(
                            "{other} is windowed, so it has one row per window for each key; use JOIN LATEST({other}) to join with the newest window"
                        ),
                    );
                }
                if !right.is_keyed_by(&on[1]) {
                    let keys = keys.join(", ");
                    return error_at(
                        join.pos,
                        format!(
                            "a join with table {other} must match on all of its key columns: {keys}"
                        ),
                    );
                }
                match (is_table, join.kind) {
                    (false, JoinKind::Full | JoinKind::Right) => error_at(
                        join.pos,
                        "a stream cannot be RIGHT or FULL joined with a table; use JOIN or LEFT JOIN",
                    ),
                    (false, _) => Ok(JoinStrategy::StreamTable),
                    // Use a primary-key join only if both sides have the same window type. If only the left side is
                    // windowed, a foreign-key join is needed instead, because many left rows (one per window of a key)
                    // match the same right row.
                    (true, _) if self.is_keyed_by(&on[0]) && self.window == right.window => {
                        Ok(JoinStrategy::TableTable)
                    }
                    (true, JoinKind::Full | JoinKind::Right) => error_at(
                        join.pos,
                        format!(
                            "a foreign-key join cannot be RIGHT or FULL, because unmatched rows of {other} have no key in {name}; use JOIN or LEFT JOIN"
                        ),
                    ),
                    (true, _) => Ok(JoinStrategy::ForeignKey),
                }
            }
        }
    }

    #[expect(clippy::too_many_arguments, reason = "each argument becomes a field")]
    fn build_join(
        left: Relation,
        right: Relation,
        kind: JoinKind,
        strategy: JoinStrategy,
        (join_key_exprs, extra_condition): ([Vec<Expr>; 2], Option<Expr>),
        needs_rekey: [bool; 2],
        key: SerdeLayout,
        window: Option<Option<KeyWindowType>>,
    ) -> Relation {
        let width = left.columns.len();
        let mut columns = [&left.columns[..], &right.columns[..]].concat();
        let equal = |relation: &Relation, one: &Expr, shift: usize| {
            let same = relation.keys.iter().find(|equal| equal.contains(one));
            let equal = same.cloned().unwrap_or_else(|| vec![one.clone()]);
            equal
                .into_iter()
                .map(|one| one.with_shifted_columns(shift))
                .collect::<Vec<Expr>>()
        };
        let mut keys: Vec<Vec<Expr>> = join_key_exprs[0]
            .iter()
            .zip(&join_key_exprs[1])
            .map(|(a, b)| [equal(&left, a, 0), equal(&right, b, width)].concat())
            .collect();
        let is_foreign = matches!(strategy, JoinStrategy::ForeignKey);
        let has_synthetic_key = !is_foreign
            && (kind == JoinKind::Full
                || keys
                    .iter()
                    .any(|equal| !equal.iter().any(|one| one.as_column().is_some())));
        if has_synthetic_key {
            for (at, equal) in keys.iter_mut().enumerate() {
                let mut name = if at == 0 {
                    "ROWKEY".to_owned()
                } else {
                    format!("ROWKEY_{at}")
                };
                let mut next = at + 1;
                while columns.iter().any(|column| column.name == name) {
                    name = format!("ROWKEY_{next}");
                    next += 1;
                }
                let synthetic = Expr::column(columns.len(), join_key_exprs[0][at].ty.clone());
                *equal = if kind == JoinKind::Full {
                    vec![synthetic]
                } else {
                    [&equal[..], &[synthetic]].concat()
                };
                columns.push(Column {
                    table: String::new(),
                    name,
                    sql_type: join_key_exprs[0][at].ty.clone(),
                    role: ColumnRole::Key,
                });
            }
        }
        let (keys, synthetic) = if is_foreign {
            (left.keys.clone(), left.key.clone())
        } else {
            (keys, key.clone())
        };
        Relation {
            is_table: left.is_table && right.is_table,
            window: window.unwrap_or(left.window),
            key: synthetic,
            keys,
            first_source: left.first_source.clone(),
            columns,
            node: RelationNode::Join(Box::new(JoinedRelation {
                left,
                right,
                kind,
                strategy,
                join_key_exprs,
                extra_condition,
                needs_rekey,
                key,
                has_synthetic_key,
            })),
        }
    }

    /// Marks the columns that are needed, so that sources decode no others.
    pub(crate) fn mark_used_columns(&mut self, needed: &[bool]) {
        match &mut self.node {
            RelationNode::Source(_, used) => used
                .iter_mut()
                .zip(needed)
                .for_each(|(used, needed)| *used |= needed),
            // Subqueries in `FROM` have already marked their own sources.
            RelationNode::Queries(_) | RelationNode::KeyedUnion(_) | RelationNode::Distinct(_) => {}
            RelationNode::Ranking(_) => {}
            RelationNode::OverAggregation(over) => over.mark_used_columns(needed),
            RelationNode::Subquery(subquery) => subquery.mark_used_columns(needed),
            RelationNode::UnboundedJoin(join) => join.mark_used_columns(needed),
            RelationNode::LatestWindowPerKey(windows) => {
                // Always decode the pseudo columns, such as `WINDOWSTART`, because they are needed to find each key's
                // latest window.
                let is_needed = |column: &Column| PSEUDO_COLUMNS.contains(&column.name.as_str());
                let needed = needed
                    .iter()
                    .zip(&windows.columns)
                    .map(|(needed, column)| *needed || is_needed(column));
                let needed: Vec<bool> = needed.collect();
                windows.mark_used_columns(&needed);
            }
            RelationNode::Join(join) => {
                let width = join.left.columns.len();
                let JoinedRelation {
                    left,
                    right,
                    join_key_exprs,
                    extra_condition,
                    ..
                } = &mut **join;
                let mut needed = needed.to_vec();
                extra_condition.iter().for_each(|extra_condition| {
                    extra_condition.for_each_column(&mut |at| needed[at] = true)
                });
                for (side, relation, shift) in [(0, left, 0), (1, right, width)] {
                    let mut needed = needed[shift..shift + relation.columns.len()].to_vec();
                    join_key_exprs[side]
                        .iter()
                        .for_each(|one| one.for_each_column(&mut |at| needed[at] = true));
                    relation.mark_used_columns(&needed);
                }
            }
        }
    }

    /// Returns the child relations.
    pub(crate) fn children(&self) -> Vec<&Relation> {
        match &self.node {
            RelationNode::Source(..) => Vec::new(),
            RelationNode::Queries(plans) | RelationNode::KeyedUnion(plans) => {
                plans.iter().map(|plan| &plan.relation).collect()
            }
            RelationNode::LatestWindowPerKey(all) | RelationNode::Distinct(all) => vec![all],
            RelationNode::Join(join) => vec![&join.left, &join.right],
            RelationNode::UnboundedJoin(join) => join.sides.iter().collect(),
            RelationNode::Ranking(ranking) => vec![&ranking.input],
            RelationNode::OverAggregation(over) => vec![&over.input],
            RelationNode::Subquery(subquery) => vec![&subquery.outer, &subquery.inner],
        }
    }

    /// Visits each source together with its used columns.
    pub(crate) fn for_each_source(&self, see: &mut dyn FnMut(&Arc<Source>, &[bool])) {
        if let RelationNode::Source(source, used) = &self.node {
            see(source, used);
        }
        self.children()
            .into_iter()
            .for_each(|part| part.for_each_source(see));
    }

    /// Returns whether a record of `topic` can cause the relation to emit a result. Returns false if the topic is used
    /// only for lookups.
    pub(crate) fn is_triggered_by_topic(&self, topic: &str) -> bool {
        match &self.node {
            RelationNode::Source(source, _) => source.topic == topic,
            RelationNode::Join(join)
                if matches!(
                    join.strategy,
                    JoinStrategy::StreamTable | JoinStrategy::Temporal
                ) =>
            {
                join.left.is_triggered_by_topic(topic)
            }
            RelationNode::Subquery(subquery) => subquery.outer.is_triggered_by_topic(topic),
            _ => self
                .children()
                .into_iter()
                .any(|part| part.is_triggered_by_topic(topic)),
        }
    }

    /// Returns the input streams and tables.
    pub(crate) fn sources(&self) -> Vec<Arc<Source>> {
        let mut found: Vec<Arc<Source>> = Vec::new();
        self.for_each_source(&mut |source, _| {
            if !found.iter().any(|known| known.name == source.name) {
                found.push(source.clone());
            }
        });
        found
    }

    /// Appends a description of the state store contents.
    pub(crate) fn describe_state(&self, text: &mut String) {
        match &self.node {
            RelationNode::Source(source, used) => {
                let used = self.columns.iter().zip(used).filter(|(_, used)| **used);
                let columns: Vec<String> = used
                    .map(|(column, _)| format!("{} {}", column.name, column.sql_type))
                    .collect();
                text.push_str(&format!("{}: {}\n", source.topic, columns.join(", ")));
            }
            RelationNode::Queries(plans) | RelationNode::KeyedUnion(plans) => {
                plans.iter().for_each(|plan| plan.describe_state(text))
            }
            RelationNode::Subquery(subquery) => subquery.describe_state(text),
            RelationNode::Distinct(all) => {
                all.describe_state(text);
                let types: Vec<String> = all
                    .columns
                    .iter()
                    .map(|column| column.sql_type.to_string())
                    .collect();
                text.push_str(&format!("distinct: {}\n", types.join(", ")));
            }
            RelationNode::LatestWindowPerKey(windows) => windows.describe_state(text),
            RelationNode::UnboundedJoin(join) => {
                join.sides.iter().for_each(|side| side.describe_state(text))
            }
            RelationNode::Ranking(ranking) => ranking.input.describe_state(text),
            RelationNode::OverAggregation(over) => over.describe_state(text),
            RelationNode::Join(join) => {
                join.left.describe_state(text);
                join.right.describe_state(text);
            }
        }
    }

    /// Returns the input topics.
    pub(crate) fn topics(&self) -> Vec<String> {
        let mut found = Vec::new();
        self.for_each_source(&mut |source, _| {
            if !found.contains(&source.topic) {
                found.push(source.topic.clone());
            }
        });
        found
    }

    /// Returns the input topics with the names and types of their used columns.
    pub(crate) fn describe_input_schema(&self) -> String {
        let mut text = String::new();
        self.for_each_source(&mut |source, used| {
            text.push_str(&source.topic);
            for (column, _) in source.columns.iter().zip(used).filter(|(_, used)| **used) {
                text.push_str(&format!(" {} {}", column.name, column.data_type));
            }
            text.push(';');
        });
        text
    }
}

/// Rejects `ON` conditions other than equality in full joins and in stream-stream outer joins. Such joins cannot
/// support them, because a stream record is reported as unmatched only when its join window closes. By then, the
/// records that the condition would be evaluated against have been discarded.
fn check_extra_condition(join: &Join, strategy: &JoinStrategy) -> Result<()> {
    match (strategy, join.kind) {
        (JoinStrategy::Streams(_), JoinKind::Left | JoinKind::Right) | (_, JoinKind::Full) => {
            error_at(
                join.pos,
                "this outer join supports only equality conditions; move the others to WHERE",
            )
        }
        _ => Ok(()),
    }
}

impl SqlError {
    /// Creates the error for a stream-only operation applied to a table.
    pub(crate) fn requires_stream(at: usize, operation: &str) -> SqlError {
        SqlError::new(at, format!("{operation} requires a stream, not a table"))
    }
}
