//! The logical plan of a query.

use crate::aggregates::AggregateCall;
use crate::ast::{
    Emit, Expression, ExpressionKind as Written, FromClause, Select, SelectItem, Window, WindowKind,
};
use crate::compile::{CallResolver, Column, ColumnRole, Compiler, UserDefinedTypes};
use crate::error::{Result, SqlError, error_at};
use crate::expr::{Clock, Expr, ExprKind};
use crate::formats::{Format, SerdeLayout};
use crate::names::stored_name;
use crate::planner::reader::KeyRowDecoder;
use crate::planner::relation::{Relation, RelationNode, SourceResolver};
use crate::source::{KeyWindowType, PSEUDO_COLUMNS};
use crate::types::Type;
use crate::value::Value;
use std::sync::Arc;

mod groups;

pub(crate) use groups::compile_aggregates;
use groups::{has_aggregate, plan_grouped};

/// The line of a state layout that marks a grouping with a value index.
pub(crate) const VALUE_INDEX_LAYOUT: &str = "with a value index\n";
/// The line of a state layout that marks a grouping with value sets.
pub(crate) const VALUE_SETS_LAYOUT: &str = "with value sets\n";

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
        let keys = group.group_exprs.len();
        KeyRowDecoder {
            key: self.result_key().clone(),
            window: self.windowing(),
            key_indexes: (0..keys).map(|at| vec![at]).collect(),
            window_start_index: Some(keys),
            column_count: keys + 2 + group.aggregates.len(),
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
    let plan_with = if select.is_ranking() {
        plan_ranking
    } else {
        plan_unranked
    };
    let mut planned = plan_with(sources, select, is_persistent);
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
    if !select.distinct || !is_persistent && select.emit.is_none() {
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
    let (types, clock) = (sources.types(), sources.clock());
    let is_grouped = is_grouped(select);
    let mut items = WildcardContext {
        relation: &relation,
        partition: &select.partition_by,
        types,
        clock,
        is_persistent,
    }
    .expand(&select.items)?;
    let mut filter = select.filter.clone();
    let of_rows = items
        .0
        .iter_mut()
        .map(|(_, _, item)| item)
        .filter(|_| !is_grouped);
    let relation = relation.with_subqueries(sources, filter.iter_mut().chain(of_rows))?;
    let mut compiler = Compiler::new(&relation.columns, types, clock);
    let mut filter = filter
        .as_ref()
        .map(|filter| compiler.compile_condition(filter))
        .transpose()?;
    let of_rows = items
        .0
        .iter_mut()
        .map(|(_, _, item)| item)
        .filter(|_| !is_grouped);
    let relation = relation.with_over_aggregates(sources, &mut filter, of_rows)?;
    let partition = compile_partition_by(
        &mut Compiler::new(&relation.columns, types, clock),
        &relation,
        select,
    )?;
    if is_grouped {
        return plan_grouped(sources, select, relation, filter, items, is_persistent);
    }
    if let Some(window) = &select.window {
        return error_at(window.pos, "WINDOW requires GROUP BY");
    }
    if select.emit == Some(Emit::Final) {
        return error_at(
            select.pos,
            "EMIT FINAL waits for windows to close, so it requires WINDOW .. and GROUP BY",
        );
    }
    let mut makers = TableFunctionCalls {
        input_column_count: relation.columns.len(),
        calls: Vec::new(),
    };
    let items = SelectList(
        items.0,
        items.1,
        items.2,
        partition.clone().unwrap_or_default(),
    );
    let columns = items.compile(&relation.columns, &mut makers, is_persistent)?;
    if let Some((first, _)) = makers.calls.first()
        && relation.is_table
    {
        return Err(SqlError::requires_stream(*first, "a table function"));
    }
    let keys = match &partition {
        Some(by) => by.iter().map(|one| vec![one.clone()]).collect(),
        None => relation
            .keys
            .iter()
            .map(|equal| {
                equal
                    .iter()
                    .filter(|one| one.as_column().is_some())
                    .cloned()
                    .collect()
            })
            .collect(),
    };
    let rows = makers.calls.into_iter().map(|(_, rows)| rows).collect();
    Ok(Plan {
        relation,
        filter,
        rows,
        group: None,
        partition,
        columns,
        keys,
        limit: select.limit,
        output_exprs: Vec::new(),
        skipped_record_count: Arc::default(),
    })
}

fn is_grouped(select: &Select) -> bool {
    let has_calls = select.items.iter().any(|(_, item)| match item {
        SelectItem::Value(value, _) | SelectItem::Fields(value) => has_aggregate(value),
        SelectItem::Wildcard | SelectItem::QualifiedWildcard(_) => false,
    });
    has_calls || select.having.is_some() || select.distinct || !select.group_by.is_empty()
}

/// Converts a 1-based column position to an index.
fn position_to_index(at: usize, number: i32, count: usize) -> Result<usize> {
    let index = usize::try_from(number)
        .ok()
        .and_then(|number| number.checked_sub(1));
    index.filter(|index| *index < count).map_or_else(
        || {
            error_at(
                at,
                format!(
                    "column position {number} is out of range; the number of columns is {count}"
                ),
            )
        },
        Ok,
    )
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
    if let [
        Expression {
            kind: Written::Null,
            ..
        },
    ] = &select.partition_by[..]
    {
        return Ok(Some(Vec::new()));
    }
    let mut by = Vec::new();
    for one in &select.partition_by {
        let found = compiler.compile(one)?;
        if found.ty == Type::Null {
            return error_at(
                one.pos,
                "PARTITION BY NULL removes the key and cannot be combined with other expressions",
            );
        }
        by.push(found);
    }
    Ok(Some(by))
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
/// If the query changes the record key, the last field holds the expressions of the new key.
struct SelectList(
    Vec<(usize, Option<String>, Expression)>,
    UserDefinedTypes,
    Clock,
    Vec<Expr>,
);

impl WildcardContext<'_> {
    fn expand(&self, items: &[(usize, SelectItem)]) -> Result<SelectList> {
        let mut named = Vec::new();
        for (at, item) in items {
            match item {
                SelectItem::Wildcard => self.expand_wildcard(*at, None, &mut named),
                SelectItem::QualifiedWildcard(table) => {
                    if !self
                        .relation
                        .columns
                        .iter()
                        .any(|column| column.table == table.text)
                    {
                        return error_at(
                            table.position,
                            format!("source {} is not in this query", table.text),
                        );
                    }
                    self.expand_wildcard(*at, Some(&table.text), &mut named);
                }
                SelectItem::Fields(value) => {
                    let compiled = Compiler::new(&self.relation.columns, self.types, self.clock)
                        .compile(value)?
                        .ty;
                    let Type::Struct(fields) = &compiled else {
                        return error_at(
                            value.pos,
                            format!("->* requires a STRUCT, not {compiled}"),
                        );
                    };
                    for (name, _) in fields.iter() {
                        let kind = Written::Field(Box::new(value.clone()), name.clone());
                        named.push((
                            *at,
                            Some(name.clone()),
                            Expression {
                                pos: value.pos,
                                kind,
                            },
                        ));
                    }
                }
                SelectItem::Value(value, Some(name)) => {
                    if PSEUDO_COLUMNS.contains(&name.text.as_str()) {
                        return error_at(
                            name.position,
                            format!(
                                "{} is a reserved pseudocolumn name; use another name",
                                name.text
                            ),
                        );
                    }
                    named.push((*at, Some(name.text.clone()), value.clone()));
                }
                SelectItem::Value(value, None) => {
                    named.push((*at, self.default_column_name(value), value.clone()))
                }
            }
        }
        Ok(SelectList(
            named,
            self.types.clone(),
            self.clock,
            Vec::new(),
        ))
    }

    /// Appends the columns that `*` expands to.
    fn expand_wildcard(
        &self,
        pos: usize,
        table: Option<&str>,
        named: &mut Vec<(usize, Option<String>, Expression)>,
    ) {
        let columns = &self.relation.columns;
        let is_join = matches!(self.relation.node, RelationNode::Join(..))
            && !self.relation.is_standard_join();
        let is_match = |column: &&Column| {
            let is_table = table.is_none_or(|table| column.table == table);
            // In a transient query, `*` also includes the `WINDOWSTART` and `WINDOWEND` columns.
            let is_window =
                !self.is_persistent && PSEUDO_COLUMNS[3..].contains(&column.name.as_str());
            (matches!(
                column.role,
                ColumnRole::Key | ColumnRole::Value | ColumnRole::Header
            ) || is_window)
                && is_table
        };
        let mut found: Vec<&Column> = columns.iter().filter(is_match).collect();
        // Sort the columns that `*` expands to. A key column that was generated for a join comes first. If
        // `PARTITION BY` replaces the key, the old key columns come last.
        let is_header = |column: &Column| column.role == ColumnRole::Header;
        let is_old_key =
            |column: &Column| !self.partition.is_empty() && column.role == ColumnRole::Key;
        let rank = |column: &Column| match column.role {
            ColumnRole::Key => 0,
            ColumnRole::Time => 1,
            _ => 2,
        };
        if !is_join {
            found.sort_by_key(|column| (rank(column), is_header(column)));
        }
        found.sort_by_key(|column| (!column.table.is_empty(), is_old_key(column)));
        // Make `*` cover the whole new key, by adding each `PARTITION BY` expression that is not already a source
        // column.
        for one in self.partition {
            let is_match = |name: &String| found.iter().any(|column| column.name == *name);
            if !matches!(&one.kind, Written::Null)
                && !matches!(&one.kind, Written::Column { name, .. } if is_match(name))
            {
                named.push((pos, self.default_column_name(one), one.clone()));
            }
        }
        for column in &found {
            let is_duplicate = self.relation.is_standard_join()
                && found
                    .iter()
                    .any(|other| other.name == column.name && other.table != column.table);
            let name = match (is_join || is_duplicate) && !column.table.is_empty() {
                true => format!("{}_{}", column.table, column.name),
                false => column.name.clone(),
            };
            let table = Some(column.table.clone());
            named.push((
                pos,
                Some(name),
                Expression {
                    pos,
                    kind: Written::Column {
                        table,
                        name: column.name.clone(),
                    },
                },
            ));
        }
    }

    /// Returns the default output name of a column or field reference.
    fn default_column_name(&self, value: &Expression) -> Option<String> {
        match &value.kind {
            Written::Column { table, name } => {
                let columns = &self.relation.columns;
                let name = stored_name(name, |name| {
                    columns.iter().any(|column| column.name == name)
                })
                .into_owned();
                let is_twice = !self.relation.is_standard_join()
                    && columns.iter().filter(|column| column.name == name).count() > 1;
                Some(match table {
                    Some(table) if is_twice && !table.is_empty() => format!("{table}_{name}"),
                    _ => name,
                })
            }
            Written::Field(_, name) => Some(name.clone()),
            _ => None,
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
        let mut next = 0;
        let is_key = |value: &Expr| self.3.contains(value);
        for (at, name, written) in &self.0 {
            let mut compiler = Compiler::new(columns, &self.1, self.2);
            compiler.call_resolver = Some(&mut *calls);
            let value = compiler.compile(written)?;
            if value.ty == Type::Null {
                return error_at(
                    written.pos,
                    "cannot infer the type of NULL; cast it, as in CAST(NULL AS STRING)",
                );
            }
            let is_used = |name: &str| {
                columns.iter().any(|column| column.name == name)
                    || selected.iter().any(|column| column.name == name)
            };
            let name = match name {
                Some(name)
                    if matches!(written.kind, Written::Field(..))
                        && is_used(name)
                        && !is_key(&value) =>
                {
                    let next = (1..)
                        .map(|at| format!("{name}_{at}"))
                        .find(|name| !is_used(name));
                    next.unwrap_or_default()
                }
                Some(name) => name.clone(),
                None => loop {
                    let name = format!("KSQL_COL_{next}");
                    next += 1;
                    if !columns.iter().any(|column| column.name == name) {
                        break name;
                    }
                },
            };
            if is_persistent && PSEUDO_COLUMNS.contains(&name.as_str()) && !is_key(&value) {
                return error_at(
                    written.pos,
                    format!("{name} is a reserved pseudocolumn name; add an alias: {name} AS t"),
                );
            }
            if selected.iter().any(|known| known.name == name) {
                return error_at(
                    *at,
                    format!("duplicate column name {name}; add an alias: .. AS {name}_2"),
                );
            }
            selected.push(ResultColumn {
                pos: *at,
                name,
                value,
            });
        }
        Ok(selected)
    }
}

/// Collects the calls to table functions in a select list. The result of each call becomes an extra column after the
/// input row's columns.
struct TableFunctionCalls {
    input_column_count: usize,
    calls: Vec<(usize, Expr)>,
}

impl CallResolver for TableFunctionCalls {
    fn resolve_call(
        &mut self,
        compiler: &mut Compiler<'_>,
        written: &Expression,
    ) -> Result<Option<Expr>> {
        let Written::Call { name, .. } = &written.kind else {
            return Ok(None);
        };
        if !crate::functions::find(name).is_some_and(|function| function.is_table_function) {
            return Ok(None);
        }
        compiler.allows_table_functions = true;
        let rows = compiler.compile(written);
        compiler.allows_table_functions = false;
        let rows = rows?;
        self.calls.push((written.pos, rows.clone()));
        Ok(Some(Expr::column(
            self.input_column_count + self.calls.len() - 1,
            rows.ty,
        )))
    }
}

impl Plan {
    /// Finds the key columns in the select list. For each key column, returns the index of the selected column that has
    /// the same value.
    pub(crate) fn selected_key_indexes(&self, at: usize) -> Result<Vec<usize>> {
        let mut found = Vec::new();
        for key_exprs in &self.keys {
            let shows = |expr: &Expr| {
                let mut columns = self
                    .columns
                    .iter()
                    .enumerate()
                    .filter(|(_, column)| column.value == *expr);
                columns.next().map(|(first, _)| (first, columns.next()))
            };
            match key_exprs.iter().find_map(shows) {
                Some((one, None)) => found.push(one),
                Some((one, Some((_, other)))) => {
                    let (one, name) = (&self.columns[one].name, &other.name);
                    return error_at(
                        other.pos,
                        format!(
                            "column {name} selects the key column {one} a second time; to copy the key into the value, use AS_VALUE({one}) AS {name}"
                        ),
                    );
                }
                None if key_exprs.is_empty() => {
                    return error_at(
                        at,
                        "the key must be selected: add it to the select lists of both the subquery and this query",
                    );
                }
                None => {
                    let name = |expr: &Expr| self.column_name(expr);
                    let names: Vec<String> = key_exprs.iter().map(name).collect();
                    return error_at(
                        at,
                        format!(
                            "the select list must include the key: add {}",
                            names.join(" or ")
                        ),
                    );
                }
            }
        }
        Ok(found)
    }

    fn column_name(&self, expr: &Expr) -> String {
        let expr = match (&self.group, &expr.kind) {
            (Some(group), ExprKind::Column(at)) => group.group_exprs.get(*at).unwrap_or(expr),
            _ => expr,
        };
        match expr.kind {
            ExprKind::Column(at) => match &self.relation.columns[at] {
                Column { table, name, .. }
                    if !table.is_empty()
                        && self.keys.iter().any(|key_exprs| key_exprs.len() > 1) =>
                {
                    format!("{table}.{name}")
                }
                column => column.name.clone(),
            },
            _ if self.group.is_some() => "the GROUP BY expression".to_owned(),
            _ => "the PARTITION BY expression".to_owned(),
        }
    }

    /// Marks the source columns that the query reads, so that only those columns are decoded. A column is read if it is
    /// used by the `evaluated` expressions or by an earlier step of the plan, such as `WHERE`.
    pub(crate) fn mark_used_columns(&mut self, evaluated: Vec<Expr>) {
        let width = self.relation.columns.len();
        let mut used = vec![false; width];
        let mut mark_used = |one: &Expr| {
            one.for_each_column(&mut |at| {
                if at < width {
                    used[at] = true;
                }
            });
        };
        self.filter
            .iter()
            .chain(&self.rows)
            .chain(self.partition.iter().flatten())
            .for_each(&mut mark_used);
        match &self.group {
            Some(group) if group.is_keyed_by_group => group
                .aggregates
                .iter()
                .flat_map(|call| &call.arguments)
                .for_each(&mut mark_used),
            Some(group) => {
                group
                    .group_exprs
                    .iter()
                    .chain(group.aggregates.iter().flat_map(|call| &call.arguments))
                    .for_each(&mut mark_used);
            }
            None => evaluated.iter().for_each(&mut mark_used),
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
