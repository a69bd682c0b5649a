//! Plans `GROUP BY` and aggregate functions.

use super::{
    GroupByStep, Plan, SelectList, WINDOW_BOUND_COUNT, empty_row, has_column, position_to_index,
};
use crate::aggregates::{self, AggregateCall, ValueIndex};
use crate::ast::{Emit, Expression, ExpressionKind as Written, Select, WindowKind};
use crate::compile::{CallResolver, Column, Compiler};
use crate::error::{Result, SqlError, error_at};
use crate::expr::{ComparisonOp, Expr, ExprKind};
use crate::formats::{Format, KeyOrValue, SerdeLayout};
use crate::layout_version::{LayoutVersion, VALUE_INDEX_LAYOUT, VALUE_SETS_LAYOUT};
use crate::planner::relation::{Relation, SourceResolver, numbered_key_columns};
use crate::source::PSEUDO_COLUMNS;
use crate::types::Type;
use crate::value::{Row, Value};
use std::sync::Arc;

/// Returns whether an expression contains an aggregate function.
pub(super) fn has_aggregate(written: &Expression) -> bool {
    if let Written::Call { name, .. } = &written.kind
        && aggregates::find_aggregate(name).is_some()
    {
        return true;
    }

    let mut is_in_child = false;
    written.for_each_child(&mut |child| is_in_child |= has_aggregate(child));
    is_in_child
}

impl GroupByStep {
    /// Returns the state of an empty group that has no value index.
    pub(crate) fn initial_state(&self) -> Row {
        let state = |call: &AggregateCall| {
            if self.has_value_sets && call.is_count_distinct() {
                Value::Array([].into())
            } else {
                call.initial_state()
            }
        };

        Row(self.aggregates.iter().map(state).collect())
    }
}

impl Plan {
    /// Appends a description of the state store contents: columns and aggregate states.
    pub(crate) fn describe_state(&self, text: &mut String) {
        self.relation.describe_state(text);

        let Some(group) = &self.group else {
            return;
        };

        let key_types: Vec<String> = group
            .group_exprs
            .iter()
            .map(|expr| expr.ty.to_string())
            .collect();
        let calls: Vec<String> = group
            .aggregates
            .iter()
            .map(AggregateCall::describe)
            .collect();
        text.push_str(&format!(
            "groups by {}: {}\n",
            key_types.join(", "),
            calls.join(", ")
        ));

        if group.has_value_index {
            text.push_str(VALUE_INDEX_LAYOUT);
        }
        if group.has_value_sets {
            text.push_str(VALUE_SETS_LAYOUT);
        }
    }

    /// Returns a fingerprint of the parts of the plan that determine what its state stores contain: the input relation,
    /// grouping expressions, aggregates and window, and how groups are stored. Compare it only with fingerprints
    /// computed in the same process.
    pub(crate) fn state_fingerprint(&self) -> String {
        let group = self.group.as_ref().map(|group| {
            let layout = (
                group.has_value_index,
                group.has_value_sets,
                group.keeps_null_groups,
            );
            (&group.group_exprs, &group.aggregates, &group.window, layout)
        });
        format!("{:?} {group:?}", self.relation)
    }

    /// Returns the row that an ungrouped aggregate such as `SELECT COUNT(*)` yields for empty input.
    pub(crate) fn empty_input_row(&self) -> Option<Vec<Value>> {
        let group = self.group.as_ref()?;
        if !group.group_exprs.is_empty() || group.window.is_some() {
            return None;
        }

        let mut row = empty_row(WINDOW_BOUND_COUNT);
        for call in &group.aggregates {
            let result = call.result(&call.initial_state());
            row.push(result.expect("an aggregate without rows cannot overflow"));
        }

        if let Some(having) = &group.having
            && !having.is_true(&row)
        {
            return None;
        }

        let output = self.output_exprs.iter().map(|expr| expr.eval_or_null(&row));
        Some(output.collect())
    }
}

/// Compiles the expressions of a query with `GROUP BY` that are evaluated once per group. They can refer to grouping
/// columns, aggregates and window bounds.
struct GroupCompiler<'a> {
    group_exprs: &'a [Expr],
    aggregates: Vec<AggregateCall>,
    sources: &'a dyn SourceResolver,
    has_window: bool,
    is_table: bool,
}

impl GroupCompiler<'_> {
    /// Returns the index of the first aggregate column in the row that represents a group. That row holds the grouping
    /// columns, then the window start and end, and then the aggregates in the order in which they are compiled.
    fn first_aggregate_index(&self) -> usize {
        self.group_exprs.len() + WINDOW_BOUND_COUNT
    }

    /// Compiles a call of the aggregate `name`, and returns a reference to the column that holds its result.
    fn compile_aggregate(
        &mut self,
        compiler: &mut Compiler<'_>,
        written: &Expression,
        name: &str,
        arguments: &[Expression],
    ) -> Result<Expr> {
        let Some(aggregate) = aggregates::find_aggregate(name) else {
            return error_at(written.pos, "this is not an aggregate function");
        };

        if self.is_table && !aggregate.can_retract {
            let hint = "this aggregate cannot undo a row's contribution when the row is updated";
            return error_at(
                written.pos,
                format!("{name} requires a stream, not a table: {hint}"),
            );
        }
        if arguments.iter().any(has_aggregate) {
            return error_at(
                written.pos,
                format!("the arguments of {name} cannot contain an aggregate"),
            );
        }

        let arguments = arguments
            .iter()
            .map(|argument| compiler.compile(argument))
            .collect::<Result<Vec<_>>>()?;

        let limit = self.collection_limit(written.pos, name)?;
        let mut call = AggregateCall::new(written.pos, aggregate, arguments, limit)?;
        if self.sources.layout_version() >= LayoutVersion::WideSums {
            call = call.with_wide_sum();
        }
        Ok(self.add_aggregate_column(call))
    }

    /// Returns the maximum number of values that is set for the aggregate `name`, if it collects values.
    fn collection_limit(&self, at: usize, name: &str) -> Result<Option<usize>> {
        let property = format!("ksql.functions.{}.limit", name.to_lowercase());
        let Some(value) = self.sources.setting(&property) else {
            return Ok(None);
        };

        if !name.starts_with("COLLECT_") {
            return error_at(at, format!("{name} has no limit; UNSET '{property}'"));
        }
        match value.parse() {
            Ok(limit) => Ok(Some(limit)),
            Err(_) => error_at(
                at,
                format!("{property} must be a number of values, not '{value}'"),
            ),
        }
    }

    /// Adds `COUNT(*) > 0` to the `HAVING` condition to hide empty groups. If updates move all of a group's rows to
    /// other groups, the empty group remains in the aggregation table, but it must not appear in query results.
    fn exclude_empty_groups(&mut self, at: usize, having: Option<Expr>) -> Result<Expr> {
        let count = AggregateCall::new(at, aggregates::COUNT_AGGREGATE, Vec::new(), None)?;
        let count = self.add_aggregate_column(count);
        let zero = Expr::literal(Value::BigInt(0), Type::BigInt);
        let kind = ExprKind::Compare(ComparisonOp::Greater, Box::new(count), Box::new(zero));
        let has_rows = Expr {
            kind,
            ty: Type::Boolean,
        };

        Ok(match having {
            Some(having) => Expr {
                kind: ExprKind::And(Box::new(has_rows), Box::new(having)),
                ty: Type::Boolean,
            },
            None => has_rows,
        })
    }

    /// Adds an aggregate call to the row that represents a group, and returns a reference to its column. Identical
    /// calls share one column.
    fn add_aggregate_column(&mut self, call: AggregateCall) -> Expr {
        let call = if self.is_table {
            call.for_table()
        } else {
            call
        };

        let ty = call.input_type.clone();
        let index = match self
            .aggregates
            .iter()
            .position(|existing| *existing == call)
        {
            Some(index) => index,
            None => {
                self.aggregates.push(call);
                self.aggregates.len() - 1
            }
        };

        Expr::column(self.first_aggregate_index() + index, ty)
    }

    /// Compiles a reference to an input column that is not in `GROUP BY`. Only a window bound is allowed.
    fn compile_ungrouped_column(
        &self,
        compiler: &mut Compiler<'_>,
        written: &Expression,
        name: &str,
    ) -> Result<Expr> {
        let window_bounds = &PSEUDO_COLUMNS[3..];
        if self.has_window
            && let Some(bound) = window_bounds.iter().position(|bound| *bound == name)
        {
            return Ok(Expr::column(self.group_exprs.len() + bound, Type::BigInt));
        }

        // An unknown column is reported as such, not as an ungrouped one.
        compiler.compile(written)?;

        let message = format!(
            "column {name} is neither grouped nor aggregated; \
             add it to GROUP BY, or use an aggregate such as LATEST_BY_OFFSET({name})"
        );
        error_at(written.pos, message)
    }
}

impl CallResolver for GroupCompiler<'_> {
    /// Compiles an aggregate or a grouping expression to a column of the group's row, and rejects ungrouped columns.
    /// Returns `None` for any other expression, whose operands the compiler then resolves in turn.
    fn resolve_call(
        &mut self,
        compiler: &mut Compiler<'_>,
        written: &Expression,
    ) -> Result<Option<Expr>> {
        if let Written::Call {
            name, arguments, ..
        } = &written.kind
        {
            if aggregates::find_aggregate(name).is_some() {
                let column = self.compile_aggregate(compiler, written, name, arguments)?;
                return Ok(Some(column));
            }

            if crate::functions::find(name).is_some_and(|function| function.is_table_function) {
                let message = format!(
                    "table function {name} cannot be applied to the result of GROUP BY; apply it in a separate query"
                );
                return error_at(written.pos, message);
            }
        }

        // If the same expression appears in `GROUP BY`, compile it as a reference to that grouping column, even if the
        // expression is a literal.
        if let Ok(compiled) = compiler.compile(written) {
            if let Some(index) = self.group_exprs.iter().position(|expr| *expr == compiled) {
                return Ok(Some(Expr::column(index, compiled.ty)));
            }
            // A lambda's parameter is written like a column, but it does not have to be grouped.
            if let ExprKind::Local(_) = compiled.kind {
                return Ok(Some(compiled));
            }
        }

        let Written::Column { name, .. } = &written.kind else {
            return Ok(None);
        };
        self.compile_ungrouped_column(compiler, written, name)
            .map(Some)
    }
}

/// Compiles aggregate calls over `columns`, for an operator that never retracts a row. Returns the aggregates to
/// compute, and for each call its value in terms of a row that holds the results of those aggregates.
pub(crate) fn compile_aggregates(
    sources: &dyn SourceResolver,
    columns: &[Column],
    calls: &[Expression],
) -> Result<(Vec<AggregateCall>, Vec<Expr>)> {
    let mut grouping = GroupCompiler {
        group_exprs: &[],
        aggregates: Vec::new(),
        sources,
        has_window: false,
        is_table: false,
    };

    let mut values = Vec::new();
    for call in calls {
        let mut compiler = Compiler::new(columns, sources.types(), sources.clock());
        compiler.call_resolver = Some(&mut grouping);
        let mut value = compiler.compile(call)?;

        value.remove_leading_columns(grouping.first_aggregate_index());
        values.push(value);
    }

    Ok((grouping.aggregates, values))
}

/// Compiles the grouping expressions.
fn compile_group_by(
    sources: &dyn SourceResolver,
    select: &Select,
    relation: &Relation,
    select_list: &SelectList,
    is_persistent: bool,
) -> Result<Vec<Expr>> {
    let mut written_exprs: Vec<&Expression> = select.group_by.iter().collect();
    if select.distinct {
        // `DISTINCT` is planned as a grouping by all selected columns.
        written_exprs.extend(select_list.items.iter().map(|item| &item.expression));
    }

    let mut group_exprs: Vec<Expr> = Vec::new();
    for written in written_exprs {
        let written = resolve_select_item(select_list, relation, written, is_persistent)?;
        if has_aggregate(written) {
            return error_at(
                written.pos,
                "aggregate functions are not allowed in GROUP BY",
            );
        }

        let mut compiler = Compiler::new(&relation.columns, sources.types(), sources.clock());
        let expr = compiler.compile(written)?;
        if group_exprs.contains(&expr) {
            return error_at(written.pos, "duplicate grouping expression");
        }
        group_exprs.push(expr);
    }

    Ok(group_exprs)
}

/// Resolves a `GROUP BY` item that refers to a selected column by its 1-based position or its alias. An input column
/// takes precedence over an alias. Under ksqlDB's rules, a number is a constant and aliases are unknown.
fn resolve_select_item<'a>(
    select_list: &'a SelectList,
    relation: &Relation,
    written: &'a Expression,
    has_ksqldb_rules: bool,
) -> Result<&'a Expression> {
    if has_ksqldb_rules {
        return Ok(written);
    }

    let items = &select_list.items;
    match &written.kind {
        Written::Int(position) => {
            let index = position_to_index(written.pos, *position, items.len())?;
            Ok(&items[index].expression)
        }
        Written::Column { table: None, name } if !has_column(&relation.columns, name) => {
            let aliased = items.iter().find(|item| item.name.as_ref() == Some(name));
            Ok(aliased.map_or(written, |item| &item.expression))
        }
        _ => Ok(written),
    }
}

/// Returns whether the relation is a stream whose records are already keyed by the grouping expressions.
fn is_keyed_by(relation: &Relation, group_exprs: &[Expr]) -> bool {
    relation.window.is_none() && !relation.is_table && relation.is_keyed_by(group_exprs)
}

/// Returns the serialization layout of the `GROUP BY` key. Uses the input's key format if that format can represent the
/// grouping columns, and JSON otherwise.
fn group_key_layout(pos: usize, format: Format, group_exprs: &[Expr]) -> Result<SerdeLayout> {
    let mut key = SerdeLayout::for_keys(format, numbered_key_columns(group_exprs));
    if key.format == Format::None || key.check_columns_supported(pos, KeyOrValue::Key).is_err() {
        key.format = Format::Json;
    }

    key.check_columns_supported(pos, KeyOrValue::Key)?;
    Ok(key)
}

/// Chooses the key and the operators of a grouping.
fn plan_group_step(
    sources: &dyn SourceResolver,
    select: &Select,
    relation: &Relation,
    group_exprs: Vec<Expr>,
    aggregates: Vec<AggregateCall>,
    having: Option<Expr>,
) -> Result<GroupByStep> {
    // A row belongs to several hopping windows, and sessions merge, so these windows use value sets instead.
    let can_index = select
        .window
        .as_ref()
        .is_none_or(|window| matches!(window.window_kind, WindowKind::Tumbling(_)));
    let needs_index = aggregates
        .iter()
        .any(|call| needs_value_index(sources, call, relation));
    let has_value_index = can_index && needs_index;

    let counts_distinct = aggregates.iter().any(AggregateCall::is_count_distinct);
    let has_value_sets =
        !can_index && counts_distinct && sources.layout_version() >= LayoutVersion::ValueSets;

    // As in ksqlDB, `GROUP BY` drops a row with a NULL key. `DISTINCT` keeps it, which needs a key
    // format that can represent NULL.
    let keeps_null_groups = select.distinct && select.group_by.is_empty();
    let format = if keeps_null_groups {
        Format::Json
    } else {
        relation.key.format
    };
    let key = group_key_layout(select.pos, format, &group_exprs)?;
    let is_keyed_by_group =
        !keeps_null_groups && !has_value_index && is_keyed_by(relation, &group_exprs);

    Ok(GroupByStep {
        is_keyed_by_group,
        keeps_null_groups,
        key,
        has_value_index,
        has_value_sets,
        window: select.window.clone(),
        emits_final: select.emit == Some(Emit::Final),
        group_exprs,
        aggregates,
        having,
    })
}

/// Returns whether `call` keeps its values in a value index, if the query's window allows one.
fn needs_value_index(sources: &dyn SourceResolver, call: &AggregateCall, input: &Relation) -> bool {
    match call.value_index(input.is_table) {
        Some(ValueIndex::Distinct) => sources.layout_version() >= LayoutVersion::ValueIndex,
        Some(ValueIndex::Min | ValueIndex::Max) => true,
        None => false,
    }
}

/// Plans a query with grouping or aggregates.
pub(super) fn plan_grouped(
    sources: &dyn SourceResolver,
    select: &Select,
    relation: Relation,
    filter: Option<Expr>,
    select_list: SelectList,
    is_persistent: bool,
) -> Result<Plan> {
    if let Some(first) = select.partition_by.first() {
        let message = "PARTITION BY cannot be used in a grouped query, whose key is its grouping columns; remove PARTITION BY";
        return error_at(first.pos, message);
    }

    let group_exprs = compile_group_by(sources, select, &relation, &select_list, is_persistent)?;
    check_window(select, &relation)?;

    let mut grouping = GroupCompiler {
        group_exprs: &group_exprs,
        aggregates: Vec::new(),
        sources,
        has_window: select.window.is_some(),
        is_table: relation.is_table,
    };
    let columns = select_list.compile(&relation.columns, &mut grouping, is_persistent)?;
    let having = compile_having(&mut grouping, select, &relation, is_persistent)?;

    let aggregates = grouping.aggregates;
    if aggregates.is_empty() && is_persistent {
        let message =
            "GROUP BY requires an aggregate such as COUNT(*); to change the key, use PARTITION BY";
        return error_at(select.pos, message);
    }

    let mut keys = Vec::new();
    for (index, expr) in group_exprs.iter().enumerate() {
        keys.push(vec![Expr::column(index, expr.ty.clone())]);
    }
    let group = plan_group_step(sources, select, &relation, group_exprs, aggregates, having)?;

    Ok(Plan {
        relation,
        filter,
        rows: Vec::new(),
        group: Some(group),
        partition: None,
        columns,
        keys,
        limit: select.limit,
        output_exprs: Vec::new(),
        skipped_record_count: Arc::default(),
    })
}

/// Checks that a grouped query has a window if it needs one, and none if it reads a table.
fn check_window(select: &Select, relation: &Relation) -> Result<()> {
    if select.emit == Some(Emit::Final) && select.window.is_none() {
        return error_at(
            select.pos,
            "EMIT FINAL requires a window, for example WINDOW TUMBLING (SIZE 1 HOUR)",
        );
    }
    if select.window.is_some() && relation.is_table {
        return Err(SqlError::requires_stream(select.pos, "WINDOW"));
    }

    Ok(())
}

/// Compiles the condition that a group must satisfy to be part of the result.
fn compile_having(
    grouping: &mut GroupCompiler<'_>,
    select: &Select,
    relation: &Relation,
    is_persistent: bool,
) -> Result<Option<Expr>> {
    let sources = grouping.sources;

    let mut having = None;
    if let Some(written) = &select.having {
        let mut compiler = Compiler::new(&relation.columns, sources.types(), sources.clock());
        compiler.call_resolver = Some(&mut *grouping);
        having = Some(compiler.compile_condition(written)?);
    }

    let is_continuous = is_persistent || select.emit.is_some();
    if relation.is_table && !is_continuous && !grouping.group_exprs.is_empty() {
        having = Some(grouping.exclude_empty_groups(select.pos, having)?);
    }

    Ok(having)
}
