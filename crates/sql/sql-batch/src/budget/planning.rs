//! Lets planning be interrupted, and limits the size of the expressions and constants that it creates.
//!
//! Some rewrites copy an operand, so the size of a plan is not proportional to the length of its statement.

use super::Interrupt;
use super::calls::{Stage, ValueMemory, limit_calls, limit_expression};
use crate::error::BatchError;
use datafusion::common::DFSchema;
use datafusion::common::config::ConfigOptions;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::error::{DataFusionError, Result};
use datafusion::execution::{SessionState, SessionStateBuilder};
use datafusion::logical_expr::execution_props::ExecutionProps;
use datafusion::logical_expr::planner::{
    ExprPlanner, PlannerResult, RawBinaryExpr, RawScalarExpr, RelationPlanner,
    RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::simplify::SimplifyContext;
use datafusion::logical_expr::{Expr, LogicalPlan};
use datafusion::optimizer::simplify_expressions::ExprSimplifier;
use datafusion::optimizer::{AnalyzerRule, ApplyOrder, Optimizer, OptimizerConfig, OptimizerRule};
use datafusion::sql::sqlparser::ast::{FunctionArg, FunctionArgExpr, TableFactor};
use std::sync::Arc;

/// Maximum number of nodes in the expressions of one operator. Even the longest `IN` list has fewer.
const MAX_EXPRESSION_NODES: usize = 300_000;

/// A long literal counts as one more node for each multiple of this size.
const LITERAL_BYTES_PER_NODE: usize = 256;

/// Maximum depth of function calls, which include arithmetic operators. DataFusion's analyzer cannot be interrupted,
/// and its time grows with the cube of this depth.
const MAX_CALL_DEPTH: usize = 256;

/// Returns a builder for a copy of `template` that checks `interrupt` and the size limit at each step of planning.
/// `properties` holds the value of `now()`, if it has one.
pub(crate) fn limit_planning(
    template: &SessionState,
    properties: ExecutionProps,
    interrupt: &Interrupt,
) -> SessionStateBuilder {
    let limit = |rule: &Rule| -> Rule {
        Arc::new(LimitedRule {
            rule: Arc::clone(rule),
            interrupt: interrupt.clone(),
        })
    };
    let rules = template.optimizers().iter().map(limit).collect();

    let mut builder = SessionStateBuilder::new_from_existing(template.clone());
    *builder.optimizer() = Some(Optimizer::with_rules(rules));

    // These planners only check limits. They come first, because a planner that accepts an expression
    // or a relation hides it from the later ones.
    builder
        .expr_planners()
        .get_or_insert_default()
        .insert(0, Arc::new(ExpressionLimits(interrupt.clone())));
    builder
        .relation_planners()
        .get_or_insert_default()
        .insert(0, Arc::new(TableFunctionLimits(properties.clone())));
    builder
        .with_analyzer_rule(Arc::new(ConstantLimits))
        .with_execution_props(properties)
}

/// Limits the size of the constants that DataFusion computes during planning.
#[derive(Debug)]
struct ConstantLimits;

impl AnalyzerRule for ConstantLimits {
    fn name(&self) -> &str {
        "limit_constants"
    }

    fn analyze(&self, plan: LogicalPlan, _: &ConfigOptions) -> Result<LogicalPlan> {
        limit_calls(plan, &ValueMemory::for_constants(), Stage::Planning)
    }
}

/// Limits the size of the arguments of table functions, which can depend on the statement's start time.
#[derive(Debug)]
struct TableFunctionLimits(ExecutionProps);

impl RelationPlanner for TableFunctionLimits {
    /// Computes the arguments of a table function within the limit, before DataFusion computes them without one.
    fn plan_relation(
        &self,
        relation: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        match &relation {
            TableFactor::Table {
                args: Some(args), ..
            } => check_constant_arguments(&args.args, &self.0, context)?,
            TableFactor::Function { args, .. } => check_constant_arguments(args, &self.0, context)?,
            _ => {}
        }

        Ok(RelationPlanning::Original(Box::new(relation)))
    }
}

/// Computes `arguments` and discards the results. Fails if they exceed the memory limit of constants.
fn check_constant_arguments(
    arguments: &[FunctionArg],
    properties: &ExecutionProps,
    context: &mut dyn RelationPlannerContext,
) -> Result<()> {
    let options = Arc::new(context.context_provider().options().clone());
    let simplifier = ExprSimplifier::new(
        SimplifyContext::builder()
            .with_config_options(options)
            .with_query_execution_start_time(properties.query_execution_start_time)
            .build(),
    );
    let schema = DFSchema::empty();
    let memory = ValueMemory::for_constants();

    for argument in arguments {
        let (FunctionArg::Unnamed(value)
        | FunctionArg::Named { arg: value, .. }
        | FunctionArg::ExprNamed { arg: value, .. }) = argument;
        let FunctionArgExpr::Expr(value) = value else {
            continue;
        };

        let planned = context.sql_expr_to_logical_expr(value.clone(), &schema)?;
        let coerced = simplifier.coerce(planned, &schema)?;
        let limited = limit_expression(coerced, &schema, &memory, Stage::Planning)?;
        simplifier.simplify(limited.data)?;
    }

    if memory.is_exceeded() {
        let message = "the arguments of a table function exceeded the memory limit of constants; \
                       use smaller values";
        return Err(DataFusionError::ResourcesExhausted(message.to_owned()));
    }
    Ok(())
}

/// Adds the number of nodes that `expr` has after simplification, times `copies`, to `total`.
fn count_nodes(expr: &Expr, copies: usize, total: &mut usize) -> Result<TreeNodeRecursion> {
    let literal_bytes = match expr {
        Expr::Literal(value, _) => value.size(),
        _ => 0,
    };
    *total += copies * (1 + literal_bytes / LITERAL_BYTES_PER_NODE);
    if *total > MAX_EXPRESSION_NODES {
        return Err(BatchError::too_complex(
            "operators after its expressions are expanded",
            MAX_EXPRESSION_NODES,
        )
        .into());
    }

    // `BETWEEN` becomes two comparisons. `coalesce` becomes a `CASE` that tests and returns all arguments but the last.
    let repeated_operands = match expr {
        Expr::Between(_) => 1,
        Expr::ScalarFunction(call) if matches!(call.name(), "coalesce" | "nvl") => {
            call.args.len().saturating_sub(1)
        }
        _ => 0,
    };

    let mut position = 0;
    expr.apply_children(|operand| {
        let is_repeated = position < repeated_operands;
        position += 1;
        count_nodes(
            operand,
            if is_repeated { 2 * copies } else { copies },
            total,
        )
    })
}

/// Fails if `expr` has more than `levels` nested function calls.
fn check_call_depth(expr: &Expr, levels: usize) -> Result<()> {
    let Expr::ScalarFunction(call) = expr else {
        return Ok(());
    };
    let Some(levels) = levels.checked_sub(1) else {
        return Err(BatchError::too_complex(
            "levels of functions and arithmetic operators",
            MAX_CALL_DEPTH,
        )
        .into());
    };
    call.args
        .iter()
        .try_for_each(|argument| check_call_depth(argument, levels))
}

#[derive(Debug)]
struct ExpressionLimits(Interrupt);

impl ExprPlanner for ExpressionLimits {
    fn plan_binary_op(
        &self,
        raw: RawBinaryExpr,
        _: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        self.0.check()?;
        check_call_depth(&raw.left, MAX_CALL_DEPTH)?;
        Ok(PlannerResult::Original(raw))
    }

    fn plan_scalar(
        &self,
        raw: RawScalarExpr,
        _: &DFSchema,
    ) -> Result<PlannerResult<RawScalarExpr>> {
        self.0.check()?;
        let mut total = 0;
        for argument in &raw.args {
            count_nodes(argument, 1, &mut total)?;
        }
        Ok(PlannerResult::Original(raw))
    }
}

type Rule = Arc<dyn OptimizerRule + Send + Sync>;

#[derive(Debug)]
struct LimitedRule {
    rule: Rule,
    interrupt: Interrupt,
}

impl OptimizerRule for LimitedRule {
    fn name(&self) -> &str {
        self.rule.name()
    }

    fn apply_order(&self) -> Option<ApplyOrder> {
        self.rule.apply_order()
    }

    /// Applies the rule, unless the statement is interrupted or the expressions of `plan` would grow too large.
    fn rewrite(
        &self,
        plan: LogicalPlan,
        config: &dyn OptimizerConfig,
    ) -> Result<Transformed<LogicalPlan>> {
        self.interrupt.check()?;

        let mut total = 0;
        plan.apply_expressions(|expr| count_nodes(expr, 1, &mut total))?;

        // Moving a filter below a projection replaces each reference to a column with a copy of its expression.
        if let LogicalPlan::Filter(filter) = &plan
            && let LogicalPlan::Projection(projection) = filter.input.as_ref()
        {
            let mut total = 0;
            for (column, copies) in filter.predicate.column_refs_counts() {
                if let Some(index) = projection.schema.maybe_index_of_column(column) {
                    count_nodes(&projection.expr[index], copies, &mut total)?;
                }
            }
        }

        self.rule.rewrite(plan, config)
    }
}
