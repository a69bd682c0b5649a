//! The logical plan of a query.

use crate::aggregates::AggregateCall;
use crate::ast::{
    Emit, Expression, ExpressionKind as Written, FromClause, Select, SelectItem, Window, WindowKind,
};
use crate::compile::{CallResolver, Column, ColumnRole, Compiler, UserDefinedTypes};
use crate::error::{Result, SqlError, error_at};
use crate::expr::{Clock, Expr, ExprKind};
use crate::formats::{Format, SerdeLayout};
use crate::names::{Identifier, stored_name};
use crate::planner::reader::KeyRowDecoder;
use crate::planner::relation::{Relation, RelationNode, SourceResolver};
use crate::source::{KeyWindowType, PSEUDO_COLUMNS};
use crate::types::Type;
use crate::value::Value;
use std::sync::Arc;

mod groups;

pub(crate) use groups::compile_aggregates;
use groups::{has_aggregate, plan_grouped};

/// The number of columns that hold a window's bounds: `WINDOWSTART` and `WINDOWEND`.
pub(crate) const WINDOW_BOUND_COUNT: usize = 2;

/// The steps of a query, in execution order.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) relation: Relation,
    pub(crate) filter: Option<Expr>,
    /// The table function calls. Each call returns an array and adds one column; each array element goes into a
    /// separate output row.
    pub(crate) rows: Vec<Expr>,
    pub(crate) group: Option<GroupByStep>,
    /// The key expressions of `PARTITION BY`, if present.
    pub(crate) partition: Option<Vec<Expr>>,
    pub(crate) columns: Vec<ResultColumn>,
    /// For each key column of the result, the expressions that are known to have the same value as that key column.
    /// Like the expressions in `columns`, they are evaluated against the input row.
    pub(crate) keys: Vec<Vec<Expr>>,
    pub(crate) limit: Option<usize>,
    /// The expressions that are evaluated to produce each result row. Columns whose values are already in the record
    /// key are not included.
    pub(crate) output_exprs: Vec<Expr>,
    /// The records that a push query has skipped, by reason.
    pub(crate) skipped_record_count: Arc<streams_dsl::SkipCounters>,
}

/// The grouping and aggregation step of a query.
#[derive(Debug)]
pub(crate) struct GroupByStep {
    pub(crate) group_exprs: Vec<Expr>,
    /// Whether the records are already keyed by the grouping expressions.
    pub(crate) is_keyed_by_group: bool,
    /// Whether rows with a `NULL` grouping column are kept. `DISTINCT` keeps them.
    pub(crate) keeps_null_groups: bool,
    pub(crate) key: SerdeLayout,
    pub(crate) aggregates: Vec<AggregateCall>,
    /// Whether the rows pass through a value index before they are aggregated. See [`AggregateCall::value_index`].
    pub(crate) has_value_index: bool,
    /// Whether each window keeps the values of `COUNT(DISTINCT)` in a separate store. Hopping and session windows use
    /// this instead of a value index, which cannot tell which windows a row is added to.
    pub(crate) has_value_sets: bool,
    pub(crate) window: Option<Window>,
    pub(crate) emits_final: bool,
    pub(crate) having: Option<Expr>,
}

/// A column of the result.
#[derive(Clone, Debug)]
pub(crate) struct ResultColumn {
    pub(crate) pos: usize,
    pub(crate) name: String,
    pub(crate) value: Expr,
}

impl Plan {
    /// Returns whether the result is a table rather than a stream.
    pub(crate) fn is_table(&self) -> bool {
        self.group.is_some() || self.relation.is_table
    }

    /// Returns a decoder that converts the serialized key of a result record to a row in which only the key columns are
    /// set.
    pub(crate) fn result_keys(&self) -> KeyRowDecoder {
        let Some(group) = &self.group else {
            return KeyRowDecoder::new(&self.relation);
        };

        // A group's row holds the grouping columns, the window bounds and the aggregates.
        let key_count = group.group_exprs.len();
        KeyRowDecoder {
            key: self.result_key().clone(),
            window: self.windowing(),
            key_indexes: (0..key_count).map(|index| vec![index]).collect(),
            window_start_index: Some(key_count),
            column_count: key_count + WINDOW_BOUND_COUNT + group.aggregates.len(),
        }
    }

    /// Returns the format and columns with which result keys are serialized inside the topology, before they are
    /// written to a topic.
    pub(crate) fn result_key(&self) -> &SerdeLayout {
        match &self.group {
            Some(group) if !group.is_keyed_by_group => &group.key,
            _ => &self.relation.key,
        }
    }

    /// Returns the window type of the result keys.
    pub(crate) fn windowing(&self) -> Option<KeyWindowType> {
        match &self.group {
            Some(group) => group
                .window
                .as_ref()
                .map(|window| match window.window_kind {
                    WindowKind::Session(_) => KeyWindowType::Session,
                    WindowKind::Tumbling(size) | WindowKind::Hopping(size, _) => {
                        KeyWindowType::Time(size)
                    }
                }),
            None if self.partition.is_some() => None,
            None => self.relation.window,
        }
    }
}

/// Plans a `SELECT`. `is_persistent` is true if the results are written to a topic, in which case different column
/// naming rules apply.
pub(crate) fn plan_query(
    sources: &dyn SourceResolver,
    select: &Select,
    is_persistent: bool,
) -> Result<Plan> {
    let bounded = select.with_rank_bound();
    let select = bounded.as_deref().unwrap_or(select);

    let mut planned = if select.is_ranking() {
        plan_ranking(sources, select, is_persistent)
    } else {
        plan_unranked(sources, select, is_persistent)
    };

    if let Ok(plan) = &mut planned
        && let RelationNode::UnboundedJoin(join) = &mut plan.relation.node
        && let Some(filter) = &plan.filter
    {
        join.push_down(filter);
    }

    planned
}

/// Plans a subquery that selects `ROW_NUMBER`.
fn plan_ranking(
    sources: &dyn SourceResolver,
    select: &Select,
    is_persistent: bool,
) -> Result<Plan> {
    let from = FromClause::from_source(select.from.name.clone());
    let outer = Select::new(select.pos, vec![(select.pos, SelectItem::Wildcard)], from);
    plan_select(
        Relation::plan_ranking(sources, select)?,
        sources,
        &outer,
        is_persistent,
    )
}

fn plan_unranked(
    sources: &dyn SourceResolver,
    select: &Select,
    is_persistent: bool,
) -> Result<Plan> {
    let is_continuous = is_persistent || select.emit.is_some();
    let is_continuous_distinct = select.distinct && is_continuous;
    if !is_continuous_distinct {
        return plan_select(
            Relation::plan_from_clause(sources, &select.from, &select.joins, is_persistent)?,
            sources,
            select,
            is_persistent,
        );
    }

    // In a continuously running query, `PARTITION BY`, `ORDER BY`, `EMIT` and `LIMIT` must be applied after `DISTINCT`,
    // so move those clauses to an outer query.
    let mut inner = Select {
        distinct: false,
        ..select.clone()
    };
    let outer = Select {
        partition_by: std::mem::take(&mut inner.partition_by),
        order_by: std::mem::take(&mut inner.order_by),
        emit: inner.emit.take(),
        limit: inner.limit.take(),
        ..Select::new(
            select.pos,
            vec![(select.pos, SelectItem::Wildcard)],
            FromClause::from_source(select.from.name.clone()),
        )
    };

    plan_select(
        Relation::plan_distinct(sources, inner)?,
        sources,
        &outer,
        is_persistent,
    )
}

/// Plans a query over `relation`, the result of its `FROM` clause.
fn plan_select(
    relation: Relation,
    sources: &dyn SourceResolver,
    select: &Select,
    is_persistent: bool,
) -> Result<Plan> {
    let types = sources.types();
    let clock = sources.clock();
    let is_grouped = is_grouped(select);

    let wildcards = WildcardContext {
        relation: &relation,
        partition: &select.partition_by,
        types,
        clock,
        is_persistent,
    };
    let mut select_list = wildcards.expand(&select.items)?;
    // The select list of a grouped query is evaluated for each group, so columns of the input cannot serve it.
    let per_row_items: &mut [ExpandedItem] = if is_grouped {
        &mut []
    } else {
        &mut select_list.items
    };

    // Subqueries become columns of the relation, so they must be planned before `WHERE` is compiled.
    let mut written_filter = select.filter.clone();
    let selected = per_row_items.iter_mut().map(|item| &mut item.expression);
    let relation = relation.with_subqueries(sources, written_filter.iter_mut().chain(selected))?;

    let mut filter = match &written_filter {
        Some(condition) => {
            Some(Compiler::new(&relation.columns, types, clock).compile_condition(condition)?)
        }
        None => None,
    };

    let selected = per_row_items.iter_mut().map(|item| &mut item.expression);
    let relation = relation.with_over_aggregates(sources, &mut filter, selected)?;

    let mut compiler = Compiler::new(&relation.columns, types, clock);
    let partition = compile_partition_by(&mut compiler, &relation, select)?;

    if is_grouped {
        plan_grouped(
            sources,
            select,
            relation,
            filter,
            select_list,
            is_persistent,
        )
    } else {
        plan_ungrouped(
            select,
            relation,
            filter,
            partition,
            select_list,
            is_persistent,
        )
    }
}

/// Plans a query without grouping or aggregates. `partition` holds the expressions of `PARTITION BY`.
fn plan_ungrouped(
    select: &Select,
    relation: Relation,
    filter: Option<Expr>,
    partition: Option<Vec<Expr>>,
    mut select_list: SelectList,
    is_persistent: bool,
) -> Result<Plan> {
    if let Some(window) = &select.window {
        return error_at(window.pos, "WINDOW requires GROUP BY");
    }
    if select.emit == Some(Emit::Final) {
        return error_at(
            select.pos,
            "EMIT FINAL waits for windows to close, so it requires WINDOW .. and GROUP BY",
        );
    }

    let mut table_functions = TableFunctionCalls {
        input_column_count: relation.columns.len(),
        calls: Vec::new(),
    };
    select_list.new_key = partition.clone().unwrap_or_default();
    let columns = select_list.compile(&relation.columns, &mut table_functions, is_persistent)?;

    let calls = table_functions.calls;
    if let Some((pos, _)) = calls.first()
        && relation.is_table
    {
        return Err(SqlError::requires_stream(*pos, "a table function"));
    }

    let keys = match &partition {
        Some(key_exprs) => key_exprs.iter().map(|expr| vec![expr.clone()]).collect(),
        None => relation
            .keys
            .iter()
            .map(|exprs| plain_columns(exprs))
            .collect(),
    };

    Ok(Plan {
        relation,
        filter,
        rows: calls.into_iter().map(|(_, call)| call).collect(),
        group: None,
        partition,
        columns,
        keys,
        limit: select.limit,
        output_exprs: Vec::new(),
        skipped_record_count: Arc::default(),
    })
}

/// Returns the expressions that are plain column references.
fn plain_columns(exprs: &[Expr]) -> Vec<Expr> {
    exprs
        .iter()
        .filter(|expr| expr.as_column().is_some())
        .cloned()
        .collect()
}

/// Returns whether `name` is `WINDOWSTART` or `WINDOWEND`.
pub(crate) fn is_window_bound(name: &str) -> bool {
    PSEUDO_COLUMNS[3..].contains(&name)
}

fn is_grouped(select: &Select) -> bool {
    let has_calls = select.items.iter().any(|(_, item)| match item {
        SelectItem::Value(value, _) | SelectItem::Fields(value) => has_aggregate(value),
        SelectItem::Wildcard | SelectItem::QualifiedWildcard(_) => false,
    });
    has_calls || select.having.is_some() || select.distinct || !select.group_by.is_empty()
}

/// Converts a 1-based column position to an index.
fn position_to_index(pos: usize, number: i32, count: usize) -> Result<usize> {
    match usize::try_from(number) {
        Ok(position) if (1..=count).contains(&position) => Ok(position - 1),
        _ => error_at(
            pos,
            format!("column position {number} is out of range; the number of columns is {count}"),
        ),
    }
}

/// Returns whether `key`, an expression of `PARTITION BY`, is neither `NULL` nor one of `columns`.
fn needs_own_column(key: &Expression, columns: &[&Column]) -> bool {
    match &key.kind {
        Written::Null => false,
        Written::Column { name, .. } => columns.iter().all(|column| column.name != *name),
        _ => true,
    }
}

/// Compiles `PARTITION BY`. `PARTITION BY NULL` yields an empty key.
fn compile_partition_by(
    compiler: &mut Compiler<'_>,
    relation: &Relation,
    select: &Select,
) -> Result<Option<Vec<Expr>>> {
    let Some(first) = select.partition_by.first() else {
        return Ok(None);
    };
    if relation.is_table {
        return error_at(
            first.pos,
            "cannot change the key of a table; use GROUP BY to derive a new table",
        );
    }

    let is_only_null = select.partition_by.len() == 1 && matches!(first.kind, Written::Null);
    if is_only_null {
        return Ok(Some(Vec::new()));
    }

    let mut key_exprs = Vec::new();
    for written in &select.partition_by {
        let expr = compiler.compile(written)?;
        if expr.ty == Type::Null {
            return error_at(
                written.pos,
                "PARTITION BY NULL removes the key and cannot be combined with other expressions",
            );
        }
        key_exprs.push(expr);
    }

    Ok(Some(key_exprs))
}

/// Context for expanding `*` in the select list.
struct WildcardContext<'a> {
    relation: &'a Relation,
    partition: &'a [Expression],
    types: &'a UserDefinedTypes,
    clock: Clock,
    is_persistent: bool,
}

/// A select list in which `*` has been expanded, along with the user-defined types and the clock needed to compile it.
struct SelectList {
    items: Vec<ExpandedItem>,
    types: UserDefinedTypes,
    clock: Clock,
    /// The expressions of the new key, if the query changes the record key.
    new_key: Vec<Expr>,
}

/// One selected column.
struct ExpandedItem {
    pos: usize,
    /// The alias or default name, or `None` if a name must be generated.
    name: Option<String>,
    expression: Expression,
}

impl WildcardContext<'_> {
    /// Expands `*`, `source.*` and `value->*`, so that each item selects one column.
    fn expand(&self, items: &[(usize, SelectItem)]) -> Result<SelectList> {
        let mut expanded = Vec::new();

        for (pos, item) in items {
            match item {
                SelectItem::Wildcard => self.expand_wildcard(*pos, None, &mut expanded),
                SelectItem::QualifiedWildcard(source) => {
                    self.check_has_source(source)?;
                    self.expand_wildcard(*pos, Some(&source.text), &mut expanded);
                }
                SelectItem::Fields(value) => self.expand_fields(*pos, value, &mut expanded)?,
                SelectItem::Value(value, alias) => expanded.push(ExpandedItem {
                    pos: *pos,
                    name: self.item_name(value, alias.as_ref())?,
                    expression: value.clone(),
                }),
            }
        }

        Ok(SelectList {
            items: expanded,
            types: self.types.clone(),
            clock: self.clock,
            new_key: Vec::new(),
        })
    }

    fn check_has_source(&self, source: &Identifier) -> Result<()> {
        let columns = &self.relation.columns;
        if columns.iter().any(|column| column.table == source.text) {
            return Ok(());
        }

        error_at(
            source.position,
            format!("source {} is not in this query", source.text),
        )
    }

    /// Returns the alias of a selected value, or else its default name.
    fn item_name(&self, value: &Expression, alias: Option<&Identifier>) -> Result<Option<String>> {
        let Some(Identifier { text, position }) = alias else {
            return Ok(self.default_column_name(value));
        };

        if PSEUDO_COLUMNS.contains(&text.as_str()) {
            let message = format!("{text} is a reserved pseudocolumn name; use another name");
            return error_at(*position, message);
        }

        Ok(Some(text.clone()))
    }

    /// Appends the columns that `value->*` expands to.
    fn expand_fields(
        &self,
        pos: usize,
        value: &Expression,
        expanded: &mut Vec<ExpandedItem>,
    ) -> Result<()> {
        let mut compiler = Compiler::new(&self.relation.columns, self.types, self.clock);
        let ty = compiler.compile(value)?.ty;
        let Type::Struct(fields) = &ty else {
            return error_at(value.pos, format!("->* requires a STRUCT, not {ty}"));
        };

        for (name, _) in fields.iter() {
            let expression = Expression {
                pos: value.pos,
                kind: Written::Field(Box::new(value.clone()), name.clone()),
            };
            expanded.push(ExpandedItem {
                pos,
                name: Some(name.clone()),
                expression,
            });
        }

        Ok(())
    }

    /// Appends the columns that `*` expands to, or `table.*` if `table` is given.
    fn expand_wildcard(&self, pos: usize, table: Option<&str>, expanded: &mut Vec<ExpandedItem>) {
        let columns = self.wildcard_columns(table);

        // `*` must cover the whole new key.
        for key in self.partition {
            if needs_own_column(key, &columns) {
                expanded.push(ExpandedItem {
                    pos,
                    name: self.default_column_name(key),
                    expression: key.clone(),
                });
            }
        }

        for column in &columns {
            let kind = Written::Column {
                table: Some(column.table.clone()),
                name: column.name.clone(),
            };
            expanded.push(ExpandedItem {
                pos,
                name: Some(self.wildcard_column_name(column, &columns)),
                expression: Expression { pos, kind },
            });
        }
    }

    /// Returns the source columns that `*` or `table.*` covers, in the order in which they are selected.
    fn wildcard_columns(&self, table: Option<&str>) -> Vec<&Column> {
        let mut columns = Vec::new();
        for column in &self.relation.columns {
            let is_declared = matches!(
                column.role,
                ColumnRole::Key | ColumnRole::Value | ColumnRole::Header
            );
            // In a transient query, `*` also includes the `WINDOWSTART` and `WINDOWEND` columns.
            let is_transient_window = !self.is_persistent && is_window_bound(&column.name);
            let is_in_table = table.is_none_or(|table| column.table == table);

            if is_in_table && (is_declared || is_transient_window) {
                columns.push(column);
            }
        }

        if !self.is_ksqldb_join() {
            columns.sort_by_key(|column| match column.role {
                ColumnRole::Key => 0,
                ColumnRole::Time => 1,
                ColumnRole::Header => 3,
                _ => 2,
            });
        }

        // A key column that was generated for a join comes first. If `PARTITION BY` replaces the key, the old key
        // columns come last.
        columns.sort_by_key(|column| {
            let has_source = !column.table.is_empty();
            let is_old_key = !self.partition.is_empty() && column.role == ColumnRole::Key;
            (has_source, is_old_key)
        });

        columns
    }

    /// Returns the output name of one of the `columns` that `*` expands to.
    fn wildcard_column_name(&self, column: &Column, columns: &[&Column]) -> String {
        let needs_prefix = if self.relation.is_standard_join() {
            columns
                .iter()
                .any(|other| other.name == column.name && other.table != column.table)
        } else {
            self.is_ksqldb_join()
        };

        if needs_prefix && !column.table.is_empty() {
            format!("{}_{}", column.table, column.name)
        } else {
            column.name.clone()
        }
    }

    /// Returns whether the relation is a join that follows ksqlDB's rules for naming and ordering columns.
    fn is_ksqldb_join(&self) -> bool {
        matches!(self.relation.node, RelationNode::Join(..)) && !self.relation.is_standard_join()
    }

    /// Returns the default output name of a column or field reference.
    fn default_column_name(&self, value: &Expression) -> Option<String> {
        let (table, written_name) = match &value.kind {
            Written::Column { table, name } => (table, name),
            Written::Field(_, name) => return Some(name.clone()),
            _ => return None,
        };

        let columns = &self.relation.columns;
        let name = stored_name(written_name, |name| has_column(columns, name)).into_owned();

        let match_count = columns.iter().filter(|column| column.name == name).count();
        let is_ambiguous = match_count > 1 && !self.relation.is_standard_join();
        match table {
            Some(table) if is_ambiguous && !table.is_empty() => Some(format!("{table}_{name}")),
            _ => Some(name),
        }
    }
}

impl SelectList {
    /// Compiles and names the select list. If `is_persistent` is true, rejects names that clash with pseudo columns.
    fn compile(
        &self,
        columns: &[Column],
        calls: &mut dyn CallResolver,
        is_persistent: bool,
    ) -> Result<Vec<ResultColumn>> {
        let mut selected: Vec<ResultColumn> = Vec::new();
        let mut next_generated_number = 0;

        for item in &self.items {
            let written = &item.expression;
            let value = self.compile_item(written, columns, calls)?;

            let is_key = self.new_key.contains(&value);
            let is_field = matches!(written.kind, Written::Field(..));
            let name = match &item.name {
                Some(name) if is_field && !is_key => unused_field_name(name, columns, &selected),
                Some(name) => name.clone(),
                None => generate_column_name(columns, &mut next_generated_number),
            };

            if is_persistent && PSEUDO_COLUMNS.contains(&name.as_str()) && !is_key {
                return error_at(
                    written.pos,
                    format!("{name} is a reserved pseudocolumn name; add an alias: {name} AS t"),
                );
            }
            if selected.iter().any(|column| column.name == name) {
                let message = format!("duplicate column name {name}; add an alias: .. AS {name}_2");
                return error_at(item.pos, message);
            }

            selected.push(ResultColumn {
                pos: item.pos,
                name,
                value,
            });
        }

        Ok(selected)
    }

    /// Compiles a selected expression. Fails if it has no type.
    fn compile_item(
        &self,
        written: &Expression,
        columns: &[Column],
        calls: &mut dyn CallResolver,
    ) -> Result<Expr> {
        let mut compiler = Compiler::new(columns, &self.types, self.clock);
        compiler.call_resolver = Some(&mut *calls);
        let value = compiler.compile(written)?;
        if value.ty == Type::Null {
            return error_at(
                written.pos,
                "cannot infer the type of NULL; cast it, as in CAST(NULL AS STRING)",
            );
        }
        Ok(value)
    }
}

/// Returns whether one of `columns` is called `name`.
pub(crate) fn has_column(columns: &[Column], name: &str) -> bool {
    columns.iter().any(|column| column.name == name)
}

/// Returns the first of `field`, `field_1`, `field_2` and so on that no input or selected column has as its name.
fn unused_field_name(field: &str, columns: &[Column], selected: &[ResultColumn]) -> String {
    let mut name = field.to_owned();
    let mut suffix = 0;

    while has_column(columns, &name) || selected.iter().any(|column| column.name == name) {
        suffix += 1;
        name = format!("{field}_{suffix}");
    }

    name
}

/// Returns the next name `KSQL_COL_n` that no input column has, and advances `next_number` past it.
fn generate_column_name(columns: &[Column], next_number: &mut usize) -> String {
    loop {
        let name = format!("KSQL_COL_{next_number}");
        *next_number += 1;

        if !has_column(columns, &name) {
            return name;
        }
    }
}

/// Collects the calls to table functions in a select list. The result of each call becomes an extra column after the
/// input row's columns.
struct TableFunctionCalls {
    input_column_count: usize,
    calls: Vec<(usize, Expr)>,
}

impl CallResolver for TableFunctionCalls {
    /// Records a call of a table function, and returns the column that will hold its results. Returns `None` for any
    /// other expression.
    fn resolve_call(
        &mut self,
        compiler: &mut Compiler<'_>,
        written: &Expression,
    ) -> Result<Option<Expr>> {
        let Written::Call { name, .. } = &written.kind else {
            return Ok(None);
        };
        let is_table_function =
            crate::functions::find(name).is_some_and(|function| function.is_table_function);
        if !is_table_function {
            return Ok(None);
        }

        compiler.allows_table_functions = true;
        let compiled = compiler.compile(written);
        compiler.allows_table_functions = false;
        let call = compiled?;

        let column_index = self.input_column_count + self.calls.len();
        self.calls.push((written.pos, call.clone()));
        Ok(Some(Expr::column(column_index, call.ty)))
    }
}

impl Plan {
    /// Finds the key columns in the select list. For each key column, returns the index of the selected column that has
    /// the same value.
    pub(crate) fn selected_key_indexes(&self, pos: usize) -> Result<Vec<usize>> {
        self.keys
            .iter()
            .map(|key_exprs| self.selected_key_index(pos, key_exprs))
            .collect()
    }

    /// Returns the index of the column that selects a key column, whose value equals each of `key_exprs`.
    fn selected_key_index(&self, pos: usize, key_exprs: &[Expr]) -> Result<usize> {
        if key_exprs.is_empty() {
            return error_at(
                pos,
                "the key must be selected: add it to the select lists of both the subquery and this query",
            );
        }

        for expr in key_exprs {
            if let Some(index) = self.columns.iter().position(|column| column.value == *expr) {
                self.check_key_selected_once(index)?;
                return Ok(index);
            }
        }

        let names: Vec<String> = key_exprs
            .iter()
            .map(|expr| self.column_name(expr))
            .collect();
        let names = names.join(" or ");
        error_at(
            pos,
            format!("the select list must include the key: add {names}"),
        )
    }

    /// Fails if a later column has the same value as the key column at `index`.
    fn check_key_selected_once(&self, index: usize) -> Result<()> {
        let key = &self.columns[index];
        let later_columns = &self.columns[index + 1..];
        let Some(duplicate) = later_columns
            .iter()
            .find(|column| column.value == key.value)
        else {
            return Ok(());
        };

        let key_name = &key.name;
        let name = &duplicate.name;
        let message = format!(
            "column {name} selects the key column {key_name} a second time; \
             to copy the key into the value, use AS_VALUE({key_name}) AS {name}"
        );
        error_at(duplicate.pos, message)
    }

    /// Returns how an error message refers to a key expression.
    fn column_name(&self, key_expr: &Expr) -> String {
        let input_expr = match (&self.group, &key_expr.kind) {
            (Some(group), ExprKind::Column(index)) => {
                group.group_exprs.get(*index).unwrap_or(key_expr)
            }
            _ => key_expr,
        };

        let ExprKind::Column(index) = input_expr.kind else {
            let clause = if self.group.is_some() {
                "GROUP BY"
            } else {
                "PARTITION BY"
            };
            return format!("the {clause} expression");
        };

        let Column { table, name, .. } = &self.relation.columns[index];
        let has_alternatives = self.keys.iter().any(|key_exprs| key_exprs.len() > 1);
        if has_alternatives && !table.is_empty() {
            format!("{table}.{name}")
        } else {
            name.clone()
        }
    }

    /// Marks the source columns that the query reads, so that only those columns are decoded. A column is read if it is
    /// used by the `evaluated` expressions or by an earlier step of the plan, such as `WHERE`.
    pub(crate) fn mark_used_columns(&mut self, evaluated: Vec<Expr>) {
        let mut exprs: Vec<&Expr> = Vec::new();
        exprs.extend(&self.filter);
        exprs.extend(&self.rows);
        exprs.extend(self.partition.iter().flatten());

        if let Some(group) = &self.group {
            // Records that already have the grouping key keep it, so its expressions are never evaluated.
            if !group.is_keyed_by_group {
                exprs.extend(&group.group_exprs);
            }
            exprs.extend(group.aggregates.iter().flat_map(|call| &call.arguments));
        } else {
            // In a grouped query, `evaluated` refers to the results of the grouping instead of to the input.
            exprs.extend(&evaluated);
        }

        // The columns after those of the relation hold the results of table functions.
        let width = self.relation.columns.len();
        let mut used = vec![false; width];
        for expr in exprs {
            expr.for_each_column(&mut |index| {
                if index < width {
                    used[index] = true;
                }
            });
        }

        self.relation.mark_used_columns(&used);
        self.output_exprs = evaluated;
    }
}

/// Returns the key format to use: the source's key format `from`, or `otherwise` if the source has no key.
pub(crate) fn key_format(from: Format, otherwise: Format) -> Format {
    if from == Format::None {
        otherwise
    } else {
        from
    }
}

/// Returns a row of `NULL` values.
pub(crate) fn empty_row(width: usize) -> Vec<Value> {
    vec![Value::Null; width]
}
