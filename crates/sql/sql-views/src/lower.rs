//! Converts DataFusion's optimized plan to the operators of a view.
//!
//! Each operator of the logical plan becomes a [`Relation`] with the same columns in the same order.

mod aggregates;
mod expressions;
mod filters;
mod joins;
mod orders;
mod relation;
mod result;

use crate::dataflow::EncodedRows;
use crate::error::{PlanResult, unsupported};
use crate::functions::Functions;
use crate::plan::{Encoded, Input, Node, Operator, Plan, Step, VERSION, column_types};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, Fields};
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DFSchema, NullHandling};
use datafusion::logical_expr::{LogicalPlan, Projection, TableScan, Union, Unnest};
use expressions::{any_expression, is_clock, is_volatile};
use relation::{Place, Relation};
use sql_batch::{LogicalQuery, TableRows, batch_name, extra_table_fields};
use sql_planner::{Source, Type};
use std::sync::Arc;

/// The maximum number of rows of a part of the query that reads no topic. They are stored in the plan.
const CONSTANT_ROWS_MAX: usize = 10_000;

/// The maximum number of operators. Running them needs stack space in proportion.
const NODES_MAX: usize = 500;

/// The optimizer rule that would move `now()` out of its comparisons.
const COMMON_SUBEXPRESSION_RULE: &str = "common_sub_expression_eliminate";

/// Optimizes a query and converts it to the plan of a view. Fails if its result cannot be maintained incrementally.
pub(crate) fn lower(query: &LogicalQuery) -> PlanResult<Plan> {
    let analyzed = query.analyze()?;
    let functions = Functions::of(&analyzed)?;

    let sources = sources_of(query, &analyzed)?;
    if sources.is_empty() {
        return unsupported("a query that reads no stream or table", "use CREATE VIEW");
    }
    let optimized = optimize(query, analyzed)?;

    let mut lowering = Lowering {
        query,
        functions: &functions,
        sources,
        inputs: Vec::new(),
        nodes: Vec::new(),
    };
    let result = lowering.result(&optimized)?;

    if lowering.nodes.len() > NODES_MAX {
        return unsupported(
            &format!("more than {NODES_MAX} operators"),
            "split it into several views",
        );
    }

    Ok(Plan {
        version: VERSION,
        sources: lowering
            .sources
            .iter()
            .map(|source| source.name.clone())
            .collect(),
        inputs: lowering.inputs,
        nodes: lowering.nodes,
        columns: result.columns,
        key: result.key,
        description: format!("Plan:\n{}\n", optimized.display_indent()),
    })
}

/// Optimizes `analyzed`, the plan of `query`. Fails if it calls a volatile function.
fn optimize(query: &LogicalQuery, analyzed: LogicalPlan) -> PlanResult<LogicalPlan> {
    if any_expression(&analyzed, is_volatile)? {
        return unsupported(
            "a function such as random()",
            "its result would not be the same twice",
        );
    }

    // This rule would move `now()` out of its comparisons, where alone it can become a time filter.
    let has_clock = any_expression(&analyzed, is_clock)?;
    let skipped_rules: &[&str] = if has_clock {
        &[COMMON_SUBEXPRESSION_RULE]
    } else {
        &[]
    };
    query.optimize(analyzed, skipped_rules)
}

/// Returns the streams and tables that `plan` reads.
fn sources_of(query: &LogicalQuery, plan: &LogicalPlan) -> PlanResult<Vec<Arc<Source>>> {
    let mut sources: Vec<Arc<Source>> = Vec::new();

    plan.apply_with_subqueries(|node| {
        if let LogicalPlan::TableScan(scan) = node
            && let Some(source) = query.source_of(scan)
            && !sources.iter().any(|known| known.name == source.name)
        {
            sources.push(Arc::clone(source));
        }
        Ok(TreeNodeRecursion::Continue)
    })?;

    Ok(sources)
}

fn types_of(schema: &DFSchema) -> Vec<DataType> {
    schema
        .fields()
        .iter()
        .map(|field| field.data_type().clone())
        .collect()
}

/// The plan under construction.
struct Lowering<'a> {
    query: &'a LogicalQuery,
    functions: &'a Functions,
    sources: Vec<Arc<Source>>,
    inputs: Vec<Input>,
    nodes: Vec<Node>,
}

impl Lowering<'_> {
    /// Adds the nodes that compute `plan`, and returns their result.
    fn lower(&mut self, plan: &LogicalPlan) -> PlanResult<Relation> {
        if self.is_constant(plan)? {
            let rows = self.constant_rows(plan)?;
            let node = self.add_node(
                Operator::Constant { rows },
                Vec::new(),
                types_of(plan.schema()),
            );
            return Ok(node.append_only_if(true));
        }

        match plan {
            LogicalPlan::TableScan(scan) => self.scan(scan),
            LogicalPlan::SubqueryAlias(alias) => self.lower(&alias.input),
            LogicalPlan::Projection(projection) => {
                let input = self.lower(&projection.input)?;
                self.projection(input, projection)
            }
            LogicalPlan::Filter(filter) => self.filter(filter),
            LogicalPlan::Join(join) => self.join(join),
            LogicalPlan::Aggregate(aggregate) => self.aggregate(aggregate),
            LogicalPlan::Window(window) => self.window(window),
            LogicalPlan::Limit(limit) => self.limit(limit),
            LogicalPlan::Sort(sort) => self.sort(sort),
            LogicalPlan::Union(union) => self.union(union),
            LogicalPlan::Unnest(unnest) => self.unnest(unnest),
            LogicalPlan::RecursiveQuery(_) => unsupported(
                "a recursive query over a stream or table",
                "use CREATE VIEW, or a fixed number of joins",
            ),
            LogicalPlan::Subquery(_) => {
                unsupported("this LATERAL subquery", "rewrite it with a join")
            }
            other => unsupported(
                &format!("the operator {}", other.display()),
                "rewrite the query, or use CREATE VIEW",
            ),
        }
    }

    /// Returns whether the rows of `plan` depend on neither a topic nor the time.
    fn is_constant(&self, plan: &LogicalPlan) -> PlanResult<bool> {
        let reads_topic = !sources_of(self.query, plan)?.is_empty();

        Ok(!reads_topic && !any_expression(plan, is_clock)?)
    }

    fn constant_rows(&self, plan: &LogicalPlan) -> PlanResult<Vec<Encoded>> {
        let Some(batches) = self.query.evaluate(plan, CONSTANT_ROWS_MAX)? else {
            let feature =
                format!("a subquery of more than {CONSTANT_ROWS_MAX} rows that reads no topic");
            return unsupported(&feature, "write its rows to a topic");
        };

        let mut rows = Vec::new();
        for batch in batches {
            let encoded = EncodedRows::of(batch.columns(), batch.num_rows())?;
            rows.extend(encoded.iter().map(|row| Encoded(row.to_vec())));
        }
        Ok(rows)
    }

    /// Ignores the scan's filters and limit. They are only hints, which the operators above it apply again.
    fn scan(&mut self, scan: &TableScan) -> PlanResult<Relation> {
        let source = Arc::clone(
            self.query
                .source_of(scan)
                .expect("a table function should be constant"),
        );
        let position = self
            .sources
            .iter()
            .position(|known| known.name == source.name)
            .expect("the optimizer should add no source");
        if self.query.rows_of(scan) == TableRows::History {
            return Ok(self.history(position, scan.projected_schema.fields()));
        }

        let columns: Vec<String> = scan
            .projected_schema
            .fields()
            .iter()
            .map(|field| field.name().clone())
            .collect();
        let types = types_of(&scan.projected_schema);
        let key = table_key(&source, &columns);

        let input = self.inputs.len();
        self.inputs.push(Input {
            source: position,
            columns,
            steps: Vec::new(),
        });

        if source.is_table {
            return Ok(self
                .add_node(Operator::Table { input }, Vec::new(), types)
                .with_key(key));
        }
        Ok(Relation::new(Place::Streams(vec![input]), types).append_only_if(true))
    }

    /// Reads every record of the table at `source` in the plan's sources, as a row with these `fields`.
    fn history(&mut self, source: usize, fields: &Fields) -> Relation {
        let extra = extra_table_fields();
        let (declared, decoded) = history_fields(fields, &extra);

        let input = self.inputs.len();
        self.inputs.push(Input {
            source,
            columns: declared.iter().map(|field| field.name().clone()).collect(),
            steps: Vec::new(),
        });

        let types = decoded
            .iter()
            .map(|field| field.data_type().clone())
            .collect();
        let records = Relation::new(Place::Streams(vec![input]), types).append_only_if(true);

        // Restore the order of `fields`.
        let position_of = |field: &FieldRef| {
            let position = decoded
                .iter()
                .position(|other| other.name() == field.name());
            position.expect("each field should be decoded")
        };
        self.select(records, fields.iter().map(position_of))
    }

    fn projection(&mut self, input: Relation, projection: &Projection) -> PlanResult<Relation> {
        let mut scope = expressions::Scope::of(projection.input.schema());
        let input = self.attach_subqueries(input, &projection.expr, &mut scope)?;

        let mut columns = Vec::new();
        for (expr, ty) in projection.expr.iter().zip(types_of(&projection.schema)) {
            columns.push((self.scalar(expr, &scope)?, ty));
        }
        Ok(self.project(input, columns))
    }

    /// Lowers `UNION ALL`. If all operands are streams, their inputs are combined without an operator.
    fn union(&mut self, union: &Union) -> PlanResult<Relation> {
        let types = types_of(&union.schema);

        let mut operands = Vec::new();
        for input in &union.inputs {
            let operand = self.lower(input)?;
            operands.push(self.cast_columns(operand, &types));
        }

        if let Some(inputs) = stream_inputs(&operands) {
            return Ok(Relation::new(Place::Streams(inputs), types).append_only_if(true));
        }

        let is_append_only = operands.iter().all(|operand| operand.is_append_only);
        Ok(self
            .add_node(Operator::Union, operands, types)
            .append_only_if(is_append_only))
    }

    /// Lowers `unnest` to a step that needs no state. A row becomes several, so the result has no key.
    fn unnest(&mut self, unnest: &Unnest) -> PlanResult<Relation> {
        if !is_simple_unnest(unnest) {
            return unsupported(
                "this form of unnest",
                "unnest one level of arrays in each subquery",
            );
        }

        let columns: Vec<usize> = unnest
            .list_type_columns
            .iter()
            .map(|(column, _)| *column)
            .collect();
        let step = Step::Unnest {
            columns,
            keeps_null_arrays: unnest.options.null_handling == NullHandling::Preserve,
        };
        let input = self.lower(&unnest.input)?;
        Ok(self
            .add_step(input, step, types_of(&unnest.schema))
            .with_key(None))
    }

    /// Pairs each row of `input` with each of the constant `rows`.
    fn repeat(&mut self, input: Relation, rows: Vec<Encoded>, types: &[DataType]) -> Relation {
        let all_types = [&input.types, types].concat();
        let step = Step::Repeat {
            rows,
            types: column_types(types),
        };

        self.add_step(input, step, all_types).with_key(None)
    }
}

/// Returns those of `fields` that the table declares, and the fields of the rows that its input decodes: the declared
/// ones, followed by all `extra` ones, whether or not `fields` has them.
fn history_fields<'a>(fields: &'a Fields, extra: &'a [Field]) -> (Vec<&'a Field>, Vec<&'a Field>) {
    let is_extra = |field: &&Field| extra.iter().any(|other| other.name() == field.name());
    let declared: Vec<&Field> = fields
        .iter()
        .map(AsRef::as_ref)
        .filter(|field| !is_extra(field))
        .collect();
    let decoded = declared.iter().copied().chain(extra).collect();
    (declared, decoded)
}

/// Returns the inputs of all `operands`, or `None` unless each of them is a stream.
fn stream_inputs(operands: &[Relation]) -> Option<Vec<usize>> {
    let mut all_inputs = Vec::new();
    for operand in operands {
        let Place::Streams(inputs) = &operand.place else {
            return None;
        };
        all_inputs.extend(inputs);
    }
    Some(all_inputs)
}

/// Returns whether `unnest` expands only one level of arrays, keeps the columns in place, and drops empty arrays.
fn is_simple_unnest(unnest: &Unnest) -> bool {
    let input_width = unnest.input.schema().fields().len();
    let is_flat = unnest
        .list_type_columns
        .iter()
        .all(|(_, list)| list.depth == 1);
    let keeps_columns = unnest.dependency_indices.iter().copied().eq(0..input_width);
    let keeps_empty_arrays = unnest.options.null_handling == NullHandling::PreserveAndExpandEmpty;

    is_flat && keeps_columns && !keeps_empty_arrays && unnest.struct_type_columns.is_empty()
}

/// Returns the positions of a table's key among the scanned `columns`, if they include all of it.
fn table_key(table: &Source, columns: &[String]) -> Option<Vec<usize>> {
    let mut names = Vec::new();
    for (field, (name, ty, _)) in table.fields().enumerate().take(table.key_column_count()) {
        // The keys 0.0 and -0.0 are different rows that a join finds equal.
        if matches!(ty, Type::Double | Type::Array(_) | Type::Struct(_)) {
            return None;
        }

        match table.view_columns() {
            Some(all) => names.push(batch_name(
                &all.iter().find(|column| column.field == field)?.name,
            )),
            None => names.push(batch_name(name)),
        }
    }

    if table.is_windowed() {
        names.extend(["windowstart".to_owned(), "windowend".to_owned()]);
    }

    names
        .iter()
        .map(|name| columns.iter().position(|column| column == name))
        .collect()
}
