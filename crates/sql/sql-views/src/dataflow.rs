//! The operators of a running view.
//!
//! An operator receives a [`Delta`] of one of its inputs, and emits deltas of its output to its parent. It keeps all
//! its state in the task's store, so the operators themselves are immutable and shared by all tasks.
//!
//! Applying the emitted deltas one after another never removes a row that is not there. In between, however, the
//! output can have rows that belong to no version of the input, such as two rows with one key.

mod accumulators;
mod aggregate;
mod delta;
mod duplicates;
mod expressions;
mod join;
mod operator;
mod rejects;
mod state;
mod steps;
mod table;
mod time_filter;
mod top_n;
mod window;

pub(crate) use delta::{Delta, DeltaBuilder, EncodedRows, Groups};
pub(crate) use rejects::Rejects;
pub(crate) use state::{Store, append_digest};
pub(crate) use time_filter::is_monotonic;

use crate::error::{PlanResult, RunResult, ViewError};
use crate::functions::Functions;
use crate::plan::{self, Encoded, Plan, data_types};
use datafusion::arrow::datatypes::DataType;
use operator::Operator;
pub(crate) use operator::{Context, Emit};
use sql_batch::SourceBatchBuilder;
use sql_planner::Source;
use state::NodeId;
use std::sync::Arc;
use steps::CompiledStep;

/// The limit on the changes of the state that one batch causes, in bytes, and also on the changes of the result. They
/// all wait in memory until the batch is complete.
pub(crate) const BATCH_OUTPUT_BYTES_MAX: usize = 512 << 20;

/// The compiled form of a [`Plan`].
pub(crate) struct Dataflow {
    pub(crate) inputs: Vec<CompiledInput>,
    nodes: Vec<CompiledNode>,
}

pub(crate) struct CompiledInput {
    steps: Vec<CompiledStep>,
    /// The types of the rows after the steps.
    pub(crate) types: Vec<DataType>,
    /// The node that receives the rows, or `None` in a view without state.
    node: Option<usize>,
}

struct CompiledNode {
    operator: Box<dyn Operator>,
    /// `None` for the root.
    parent: Option<Port>,
}

/// An input of a node.
#[derive(Clone, Copy)]
struct Port {
    node: usize,
    number: usize,
}

impl Dataflow {
    /// Compiles the inputs and the operators of `plan`, and links each to the node that consumes its rows.
    pub(crate) fn compile(
        plan: &Plan,
        sources: &[Arc<Source>],
        functions: &Functions,
    ) -> PlanResult<Dataflow> {
        let mut inputs = Vec::new();
        for input in &plan.inputs {
            inputs.push(CompiledInput::new(
                input,
                &sources[input.source],
                functions,
            )?);
        }

        let mut nodes: Vec<CompiledNode> = Vec::new();
        for (index, node) in plan.nodes.iter().enumerate() {
            // A plan lists each node after its children, so those are compiled already.
            for (number, child) in node.children.iter().enumerate() {
                nodes[*child].parent = Some(Port {
                    node: index,
                    number,
                });
            }

            let read_inputs = match &node.operator {
                plan::Operator::Streams { inputs } => &inputs[..],
                plan::Operator::Table { input } => std::slice::from_ref(input),
                _ => &[],
            };
            for input in read_inputs {
                inputs[*input].node = Some(index);
            }

            nodes.push(CompiledNode {
                operator: compile_operator(plan, index, functions)?,
                parent: None,
            });
        }

        Ok(Dataflow { inputs, nodes })
    }

    /// Emits the rows that the view has before its first input, unless it has done so already.
    pub(crate) fn start_once(&self, context: &mut Context<'_>, result: Emit<'_>) -> RunResult<()> {
        if context.store.get(state::STARTED_KEY).is_some() {
            return Ok(());
        }
        context
            .store
            .put(state::STARTED_KEY, Some(&plan::VERSION.to_be_bytes()));

        for node in &self.nodes {
            node.operator.start(context, &mut |delta, context| {
                self.deliver(node.parent, delta, context, result)
            })?;
        }
        Ok(())
    }

    pub(crate) fn advance_time(
        &self,
        context: &mut Context<'_>,
        result: Emit<'_>,
    ) -> RunResult<()> {
        for node in &self.nodes {
            node.operator.advance_time(context, &mut |delta, context| {
                self.deliver(node.parent, delta, context, result)
            })?;
        }
        Ok(())
    }

    /// Applies the rows of an input, and passes the changes of the view to `result`.
    pub(crate) fn apply(
        &self,
        input: usize,
        rows: Delta,
        context: &mut Context<'_>,
        result: Emit<'_>,
    ) -> RunResult<()> {
        let node = self.inputs[input].node.ok_or(ViewError::UnknownChange)?;

        self.deliver(Some(Port { node, number: 0 }), rows, context, result)
    }

    /// Passes `delta` to the port `to`, and what that emits on to its parents. Without a port, `delta` is a change of
    /// the view's result. Fails if the batch has written too much state.
    fn deliver(
        &self,
        to: Option<Port>,
        mut delta: Delta,
        context: &mut Context<'_>,
        result: Emit<'_>,
    ) -> RunResult<()> {
        if delta.is_empty() {
            return Ok(());
        }
        if let Some(rest) = delta.split_off_if_large() {
            self.deliver(to, delta, context, result)?;
            return self.deliver(to, rest, context, result);
        }
        if context.store.written_bytes() > BATCH_OUTPUT_BYTES_MAX {
            return Err(ViewError::BatchTooLarge(BATCH_OUTPUT_BYTES_MAX));
        }

        let Some(port) = to else {
            return result(delta, context);
        };

        let node = &self.nodes[port.node];
        let emit: Emit<'_> =
            &mut |delta, context| self.deliver(node.parent, delta, context, result);
        node.operator.apply(port.number, delta, context, emit)
    }
}

impl CompiledInput {
    /// Compiles the steps of `input`, each for the column types that the previous one produces.
    fn new(
        input: &plan::Input,
        source: &Arc<Source>,
        functions: &Functions,
    ) -> PlanResult<CompiledInput> {
        let no_records = SourceBatchBuilder::new(source, &input.columns)?.take_batch()?;
        let mut types: Vec<DataType> = no_records
            .columns()
            .iter()
            .map(|column| column.data_type().clone())
            .collect();

        let mut steps = Vec::new();
        for step in &input.steps {
            let compiled = CompiledStep::new(step, &types, functions)?;
            types = compiled.result_types().to_vec();
            steps.push(compiled);
        }

        Ok(CompiledInput {
            steps,
            types,
            node: None,
        })
    }

    /// Runs the input's steps on decoded records, and passes the result to `emit` in one or more parts.
    pub(crate) fn run(
        &self,
        rows: Delta,
        rejects: &mut Rejects,
        emit: &mut dyn FnMut(Delta, &mut Rejects) -> RunResult<()>,
    ) -> RunResult<()> {
        // A stack of the next step and its rows. A remainder is pushed first, so the rows stay in order.
        let mut pending = vec![(0, rows)];

        while let Some((next_step, mut rows)) = pending.pop() {
            if let Some(rest) = rows.split_off_if_large() {
                pending.extend([(next_step, rest), (next_step, rows)]);
                continue;
            }
            let Some(step) = self.steps.get(next_step) else {
                emit(rows, rejects)?;
                continue;
            };

            if let Some(rest) = step.split_off_excess(&mut rows) {
                pending.push((next_step, rest));
            }
            pending.push((next_step + 1, step.run(rows, rejects)?));
        }
        Ok(())
    }
}

/// Creates the operator for the node at position `index` of `plan`.
fn compile_operator(
    plan: &Plan,
    index: usize,
    functions: &Functions,
) -> PlanResult<Box<dyn Operator>> {
    let node = &plan.nodes[index];
    let id = NodeId::new(index);
    let types = data_types(&node.types);
    let input = |port: usize| data_types(&plan.nodes[node.children[port]].types);

    Ok(match &node.operator {
        plan::Operator::Streams { .. } | plan::Operator::Union => Box::new(PassThrough),
        plan::Operator::Constant { rows } => Box::new(Constant {
            rows: rows.clone(),
            types,
        }),
        plan::Operator::Table { .. } => Box::new(table::Table::new(id, types)),
        plan::Operator::Step(step) => Box::new(CompiledStep::new(step, &input(0), functions)?),
        plan::Operator::Join(join) => {
            Box::new(join::Join::new(id, join, input(0), input(1), functions)?)
        }
        plan::Operator::Aggregate(aggregate) => Box::new(aggregate::Aggregate::new(
            id,
            aggregate,
            &input(0),
            types,
            functions,
        )?),
        plan::Operator::TopN(top_n) => Box::new(top_n::TopN::new(id, top_n, types)),
        plan::Operator::Window(window) => {
            Box::new(window::Window::new(id, window, input(0), types, functions)?)
        }
        plan::Operator::TimeFilter(filter) => {
            Box::new(time_filter::TimeFilter::new(id, filter, types, functions)?)
        }
        plan::Operator::NumberDuplicates => Box::new(duplicates::NumberDuplicates::new(id)),
    })
}

struct PassThrough;

impl Operator for PassThrough {
    fn apply(
        &self,
        _: usize,
        delta: Delta,
        context: &mut Context<'_>,
        emit: Emit<'_>,
    ) -> RunResult<()> {
        emit(delta, context)
    }
}

struct Constant {
    rows: Vec<Encoded>,
    types: Vec<DataType>,
}

impl Operator for Constant {
    fn apply(&self, _: usize, _: Delta, _: &mut Context<'_>, _: Emit<'_>) -> RunResult<()> {
        unreachable!("a constant has no input")
    }

    fn start(&self, context: &mut Context<'_>, emit: Emit<'_>) -> RunResult<()> {
        emit(Delta::of_encoded(&self.rows, &self.types)?, context)
    }
}
