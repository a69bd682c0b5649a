//! The input relation of a query: one source, or a join of several.

use crate::ast::{FromClause, Join, JoinKind, WithinClause};
use crate::compile::{Column, ColumnRole, UserDefinedTypes};
use crate::error::{Result, SqlError, error_at};
use crate::expr::{Clock, Expr};
use crate::formats::{Format, KeyOrValue, SerdeLayout};
use crate::layout_version::LayoutVersion;
use crate::planner::plan::{Plan, has_column};
use crate::source::{KeyWindowType, PSEUDO_COLUMNS, Source};
use crate::types::Type;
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

/// The index of a join's left side in an array with one entry for each side.
pub(crate) const LEFT: usize = 0;
/// The index of a join's right side in an array with one entry for each side.
pub(crate) const RIGHT: usize = 1;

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
    fn layout_version(&self) -> LayoutVersion;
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
    fn latest_window_per_key(self, pos: usize) -> Result<Relation> {
        if !self.is_table || self.window.is_none() {
            let hint = "it selects the newest window of each key, so remove LATEST if the source has no windows";
            return error_at(pos, format!("LATEST requires a windowed table: {hint}"));
        }

        Ok(Relation {
            columns: self.columns.clone(),
            is_table: true,
            key: self.key.clone(),
            window: None,
            keys: self.keys.clone(),
            first_source: self.first_source.clone(),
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
        let mut relation = Relation::plan_from_item(sources, from, is_persistent)?;

        for join in joins {
            let right = Relation::plan_from_item(sources, &join.source, is_persistent)?;

            let alias = &right.columns[0].table;
            if relation.columns.iter().any(|column| column.table == *alias) {
                return error_at(
                    join.source.name.position,
                    format!("duplicate source name {alias}; add an alias: JOIN {alias} b"),
                );
            }

            let is_unbounded = join.within.is_none() && !relation.is_table && !right.is_table;
            relation = match &join.source.as_of {
                Some(time) => relation.join_temporal(sources, join, right, time),
                None if is_unbounded => relation.join_unbounded(sources, join, right),
                None => relation.join(sources, join, right),
            }?;
        }

        Ok(relation)
    }

    /// Plans the source or subquery that follows `FROM` or `JOIN`.
    fn plan_from_item(
        sources: &dyn SourceResolver,
        from: &FromClause,
        is_persistent: bool,
    ) -> Result<Relation> {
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
    pub(super) fn is_keyed_by(&self, exprs: &[Expr]) -> bool {
        if self.keys.is_empty() || self.keys.len() != exprs.len() {
            return false;
        }

        self.keys
            .iter()
            .zip(exprs)
            .all(|(equal_exprs, expr)| equal_exprs.contains(expr))
    }

    /// Plans a join of this relation, as the left side, with `right`.
    fn join(self, sources: &dyn SourceResolver, join: &Join, right: Relation) -> Result<Relation> {
        let left = self;

        let mut conditions = JoinConditions::analyze(sources, &left, &right, &join.on)?;
        if right.is_table {
            conditions.match_key_columns(&right.keys);
        } else {
            conditions.sort_by_left_key(&left.keys);
        }
        let join_key_exprs = conditions.key_exprs();
        let extra_condition = combine_with_and(conditions.residual_conditions);

        let strategy = left.choose_join_strategy(join, &right, &join_key_exprs)?;
        if extra_condition.is_some() {
            check_extra_condition(join, &strategy)?;
        }

        let mut join_key = JoinKey::choose(join.pos, [&left, &right], &join_key_exprs)?;
        if matches!(strategy, JoinStrategy::ForeignKey) {
            // The result of a foreign-key join keeps the key of the left side.
            join_key.needs_rekey = [false; 2];
            join_key.window = left.window;
        }

        let joined = JoinedRelation {
            left,
            right,
            kind: join.kind,
            strategy,
            join_key_exprs,
            extra_condition,
            needs_rekey: join_key.needs_rekey,
            key: join_key.layout,
            has_synthetic_key: false,
        };
        Ok(joined.into_relation(join_key.window))
    }

    /// Chooses how this relation is joined with `right`. A stream-stream join must have `WITHIN`.
    fn choose_join_strategy(
        &self,
        join: &Join,
        right: &Relation,
        key_exprs: &[Vec<Expr>; 2],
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

        let left_name = &self.columns[0].table;
        let right_name = &right.columns[0].table;
        if !right.is_table {
            assert!(
                self.is_table,
                "a stream-stream join without WITHIN should be an unbounded join"
            );
            let message = format!(
                "the stream must be on the left of a stream-table join; use FROM {right_name} JOIN {left_name}"
            );
            return error_at(join.pos, message);
        }
        self.check_table_lookup(join.pos, right, key_exprs)?;

        if self.is_table {
            return self.choose_table_join_strategy(join, right, key_exprs);
        }
        if matches!(join.kind, JoinKind::Full | JoinKind::Right) {
            return error_at(
                join.pos,
                "a stream cannot be RIGHT or FULL joined with a table; use JOIN or LEFT JOIN",
            );
        }
        Ok(JoinStrategy::StreamTable)
    }

    /// Chooses between a primary-key join and a foreign-key join of this table with the table `right`.
    fn choose_table_join_strategy(
        &self,
        join: &Join,
        right: &Relation,
        key_exprs: &[Vec<Expr>; 2],
    ) -> Result<JoinStrategy> {
        // Use a primary-key join only if both sides have the same window type. If only the left side is windowed, a
        // foreign-key join is needed instead, because many left rows (one per window of a key) match the same right
        // row.
        if self.is_keyed_by(&key_exprs[LEFT]) && self.window == right.window {
            return Ok(JoinStrategy::TableTable);
        }

        if matches!(join.kind, JoinKind::Full | JoinKind::Right) {
            let left_name = &self.columns[0].table;
            let right_name = &right.columns[0].table;
            let message = format!(
                "a foreign-key join cannot be RIGHT or FULL, because unmatched rows of {right_name} have no key in \
                 {left_name}; use JOIN or LEFT JOIN"
            );
            return error_at(join.pos, message);
        }
        Ok(JoinStrategy::ForeignKey)
    }

    /// Checks that each row of this relation matches at most one row of `table`, the right side of a join.
    fn check_table_lookup(
        &self,
        pos: usize,
        table: &Relation,
        key_exprs: &[Vec<Expr>; 2],
    ) -> Result<()> {
        let name = &table.columns[0].table;

        let has_same_windows = self.window == table.window && self.is_keyed_by(&key_exprs[LEFT]);
        if table.window.is_some() && !has_same_windows {
            let message = format!(
                "{name} is windowed, so it has one row per window for each key; \
                 use JOIN LATEST({name}) to join with the newest window"
            );
            return error_at(pos, message);
        }

        if !table.is_keyed_by(&key_exprs[RIGHT]) {
            let key_columns = &table.key.columns;
            let keys: Vec<&str> = key_columns.iter().map(|(key, _)| key.as_str()).collect();
            let keys = keys.join(", ");
            let message =
                format!("a join with table {name} must match on all of its key columns: {keys}");
            return error_at(pos, message);
        }

        Ok(())
    }

    /// Returns the expressions that are known to equal `expr`, with `shift` added to their column indexes.
    fn equal_exprs(&self, expr: &Expr, shift: usize) -> Vec<Expr> {
        let equal_exprs = match self.keys.iter().find(|exprs| exprs.contains(expr)) {
            Some(exprs) => exprs.clone(),
            None => vec![expr.clone()],
        };

        equal_exprs
            .into_iter()
            .map(|equal| equal.with_shifted_columns(shift))
            .collect()
    }

    /// Marks the columns that are needed, so that sources decode no others.
    pub(crate) fn mark_used_columns(&mut self, needed: &[bool]) {
        match &mut self.node {
            RelationNode::Source(_, used) => {
                for (is_used, is_needed) in used.iter_mut().zip(needed) {
                    *is_used |= is_needed;
                }
            }
            // Subqueries in `FROM` have already marked their own sources.
            RelationNode::Queries(_) | RelationNode::KeyedUnion(_) | RelationNode::Distinct(_) => {}
            RelationNode::Ranking(_) => {}
            RelationNode::OverAggregation(over) => over.mark_used_columns(needed),
            RelationNode::Subquery(subquery) => subquery.mark_used_columns(needed),
            RelationNode::UnboundedJoin(join) => join.mark_used_columns(needed),
            RelationNode::LatestWindowPerKey(windows) => {
                // Always decode the pseudo columns, such as `WINDOWSTART`, because they are needed to find each key's
                // latest window.
                let mut needed_in_windows = Vec::new();
                for (is_needed, column) in needed.iter().zip(&windows.columns) {
                    let is_pseudo = PSEUDO_COLUMNS.contains(&column.name.as_str());
                    needed_in_windows.push(*is_needed || is_pseudo);
                }

                windows.mark_used_columns(&needed_in_windows);
            }
            RelationNode::Join(join) => join.mark_used_columns(needed),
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
    pub(crate) fn for_each_source(&self, visit: &mut dyn FnMut(&Arc<Source>, &[bool])) {
        if let RelationNode::Source(source, used) = &self.node {
            visit(source, used);
        }

        for child in self.children() {
            child.for_each_source(visit);
        }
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
        let mut sources: Vec<Arc<Source>> = Vec::new();
        self.for_each_source(&mut |source, _| {
            if !sources.iter().any(|listed| listed.name == source.name) {
                sources.push(source.clone());
            }
        });
        sources
    }

    /// Appends a description of the state store contents.
    pub(crate) fn describe_state(&self, text: &mut String) {
        match &self.node {
            RelationNode::Source(source, used) => {
                let mut columns = Vec::new();
                for (column, is_used) in self.columns.iter().zip(used) {
                    if *is_used {
                        columns.push(format!("{} {}", column.name, column.sql_type));
                    }
                }

                text.push_str(&format!("{}: {}\n", source.topic, columns.join(", ")));
            }
            RelationNode::Queries(plans) | RelationNode::KeyedUnion(plans) => {
                for plan in plans {
                    plan.describe_state(text);
                }
            }
            RelationNode::Subquery(subquery) => subquery.describe_state(text),
            RelationNode::Distinct(input) => {
                input.describe_state(text);

                let types: Vec<String> = input
                    .columns
                    .iter()
                    .map(|column| column.sql_type.to_string())
                    .collect();
                text.push_str(&format!("distinct: {}\n", types.join(", ")));
            }
            RelationNode::LatestWindowPerKey(windows) => windows.describe_state(text),
            RelationNode::UnboundedJoin(join) => {
                for side in &join.sides {
                    side.describe_state(text);
                }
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
        let mut topics = Vec::new();
        self.for_each_source(&mut |source, _| {
            if !topics.contains(&source.topic) {
                topics.push(source.topic.clone());
            }
        });
        topics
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

/// The key by which the sides of a join are matched.
struct JoinKey {
    layout: SerdeLayout,
    /// For each side, whether its records do not have this key yet.
    needs_rekey: [bool; 2],
    window: Option<KeyWindowType>,
}

impl JoinKey {
    /// Chooses the join key so that a side that is already keyed by its `key_exprs` can keep its key.
    fn choose(pos: usize, sides: [&Relation; 2], key_exprs: &[Vec<Expr>; 2]) -> Result<JoinKey> {
        let [left, right] = sides;
        let is_keyed = [LEFT, RIGHT].map(|side| sides[side].is_keyed_by(&key_exprs[side]));

        // The key stays windowed only if both sides have the same window type.
        let keeps_windows = is_keyed[LEFT] && is_keyed[RIGHT] && left.window == right.window;
        let can_keep_key = [LEFT, RIGHT]
            .map(|side| is_keyed[side] && (keeps_windows || sides[side].window.is_none()));

        // The lead side provides the format of the key. A table on the right is preferred, because it is
        // looked up by its own key.
        let right_leads = can_keep_key[RIGHT] && (right.is_table || !can_keep_key[LEFT]);
        let lead = if right_leads { RIGHT } else { LEFT };
        let layout =
            JoinKey::layout_from_lead(pos, sides[lead], &key_exprs[lead], can_keep_key[lead])?;

        let needs_rekey = [LEFT, RIGHT]
            .map(|side| !can_keep_key[side] || !sides[side].key.has_same_encoding(&layout));
        let window = if keeps_windows { left.window } else { None };
        Ok(JoinKey {
            layout,
            needs_rekey,
            window,
        })
    }

    /// Returns a layout for the values of `key_exprs` in the key format of `lead`, or in JSON if that format cannot
    /// represent them. `keeps_key` says that `lead` is already keyed by these values.
    fn layout_from_lead(
        pos: usize,
        lead: &Relation,
        key_exprs: &[Expr],
        keeps_key: bool,
    ) -> Result<SerdeLayout> {
        let mut layout = lead.key.clone();
        layout.columns = numbered_key_columns(key_exprs);
        layout.wraps_single_value = layout.columns.len() != 1;

        if keeps_key && layout.wraps_single_value {
            // The bytes of a JSON key contain the names of its columns, so the other side must use the same ones.
            for ((name, _), (lead_name, _)) in layout.columns.iter_mut().zip(&lead.key.columns) {
                name.clone_from(lead_name);
            }
        }

        match layout.check_columns_supported(pos, KeyOrValue::Key) {
            Ok(()) if layout.format != Format::None => return Ok(layout),
            // A side that keeps its key cannot change to another format.
            Err(error) if keeps_key => return Err(error),
            _ => {}
        }

        layout.format = Format::Json;
        layout.check_columns_supported(pos, KeyOrValue::Key)?;
        Ok(layout)
    }
}

/// Returns the columns `K0`, `K1` and so on of a key that is computed from `exprs`.
pub(crate) fn numbered_key_columns(exprs: &[Expr]) -> Vec<(String, Type)> {
    exprs
        .iter()
        .enumerate()
        .map(|(index, expr)| (format!("K{index}"), expr.ty.clone()))
        .collect()
}

impl JoinedRelation {
    /// Derives the columns and the key of the join's result, and sets `has_synthetic_key`.
    fn into_relation(mut self, window: Option<KeyWindowType>) -> Relation {
        let mut columns = [&self.left.columns[..], &self.right.columns[..]].concat();

        let (mut keys, key) = if matches!(self.strategy, JoinStrategy::ForeignKey) {
            (self.left.keys.clone(), self.left.key.clone())
        } else {
            (self.result_key_exprs(), self.key.clone())
        };

        self.has_synthetic_key = self.needs_synthetic_key(&keys);
        if self.has_synthetic_key {
            self.append_synthetic_key(&mut columns, &mut keys);
        }

        Relation {
            is_table: self.left.is_table && self.right.is_table,
            window,
            key,
            keys,
            first_source: self.left.first_source.clone(),
            columns,
            node: RelationNode::Join(Box::new(self)),
        }
    }

    /// Returns, for each column of the join key, the expressions over the joined row that equal it.
    fn result_key_exprs(&self) -> Vec<Vec<Expr>> {
        let [left_exprs, right_exprs] = &self.join_key_exprs;
        let left_width = self.left.columns.len();

        let mut keys = Vec::new();
        for (left_expr, right_expr) in left_exprs.iter().zip(right_exprs) {
            let mut equal_exprs = self.left.equal_exprs(left_expr, 0);
            equal_exprs.extend(self.right.equal_exprs(right_expr, left_width));
            keys.push(equal_exprs);
        }

        keys
    }

    /// Returns whether some column of the join key is not guaranteed to be held by a column of either side.
    fn needs_synthetic_key(&self, keys: &[Vec<Expr>]) -> bool {
        if matches!(self.strategy, JoinStrategy::ForeignKey) {
            return false;
        }

        let is_computed = |exprs: &Vec<Expr>| exprs.iter().all(|expr| expr.as_column().is_none());
        self.kind == JoinKind::Full || keys.iter().any(is_computed)
    }

    /// Appends a `ROWKEY` column for each column of the join key, and adds it to that column's entry in `keys`.
    fn append_synthetic_key(&self, columns: &mut Vec<Column>, keys: &mut [Vec<Expr>]) {
        for (index, equal_exprs) in keys.iter_mut().enumerate() {
            let ty = &self.join_key_exprs[LEFT][index].ty;

            // Either side of a full join can be missing, so only the new column always holds the key.
            if self.kind == JoinKind::Full {
                equal_exprs.clear();
            }
            equal_exprs.push(Expr::column(columns.len(), ty.clone()));

            let name = unused_row_key_name(columns, index);
            columns.push(Column {
                table: String::new(),
                name,
                sql_type: ty.clone(),
                role: ColumnRole::Key,
            });
        }
    }

    /// Marks the columns that must be decoded. `needed` has one flag for each column of the joined row.
    fn mark_used_columns(&mut self, needed: &[bool]) {
        let mut needed = needed.to_vec();
        if let Some(condition) = &self.extra_condition {
            condition.for_each_column(&mut |index| needed[index] = true);
        }

        let left_width = self.left.columns.len();
        let sides = [
            (LEFT, &mut self.left, 0),
            (RIGHT, &mut self.right, left_width),
        ];
        for (side, relation, start) in sides {
            let needed_in_side = &mut needed[start..start + relation.columns.len()];
            for expr in &self.join_key_exprs[side] {
                expr.for_each_column(&mut |index| needed_in_side[index] = true);
            }
            relation.mark_used_columns(needed_in_side);
        }
    }
}

/// Returns the first name of `ROWKEY`, `ROWKEY_1`, `ROWKEY_2` and so on that no column has, starting at `number`.
fn unused_row_key_name(columns: &[Column], mut number: usize) -> String {
    loop {
        let name = match number {
            0 => "ROWKEY".to_owned(),
            _ => format!("ROWKEY_{number}"),
        };
        if !has_column(columns, &name) {
            return name;
        }
        number += 1;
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
