//! Aggregates over a sliding frame of rows: `SUM(x) OVER (PARTITION BY .. ORDER BY .. ROWS n PRECEDING)`.
//!
//! The result of each such call is appended to the input rows as a column. Calls with equal `OVER` clauses share one
//! operator.

use super::{Relation, RelationNode, SourceResolver};
use crate::aggregates::AggregateCall;
use crate::ast::{Expression, ExpressionKind as Written, OverAggregate, SortKey};
use crate::compile::{Column, ColumnRole, Compiler};
use crate::error::{Result, error_at};
use crate::expr::Expr;
use crate::formats::{Format, SerdeLayout};
use crate::planner::plan::compile_aggregates;

/// Maximum `n` in `ROWS n PRECEDING`. One change can affect `n + 1` frames of `n + 1` rows each.
const MAX_PRECEDING_ROWS: usize = 250;
/// Maximum number of different `OVER` clauses in one `SELECT`. Each adds a level of nesting to the plan, state stores
/// and a repartition topic.
const MAX_FRAMES: usize = 10;

/// A compiled `OVER` clause.
#[derive(Debug, PartialEq)]
pub(crate) struct Frame {
    pub(crate) partition_by: Vec<Expr>,
    pub(crate) order_by: Vec<Expr>,
    pub(crate) sort_keys: Vec<SortKey>,
    /// The number of rows before the current row that belong to its frame.
    pub(crate) preceding: usize,
}

/// The rows of the input, each followed by the results of aggregates over its frame.
#[derive(Debug)]
pub(crate) struct OverAggregation {
    pub(crate) input: Relation,
    /// The `WHERE` clause, which applies before the frames are formed.
    pub(crate) filter: Option<Expr>,
    pub(crate) frame: Frame,
    pub(crate) aggregates: Vec<AggregateCall>,
    /// The appended columns. They are computed from a row that holds the result of each of `aggregates`.
    pub(crate) results: Vec<Expr>,
}

/// An aggregate with `OVER` that was replaced by a reference to its result column.
struct ExtractedCall {
    pos: usize,
    column_name: String,
    over: OverAggregate,
}

/// Replaces each aggregate with `OVER` by a reference to its result column, and appends it to `calls`. A lambda is
/// skipped, because its parameters are not columns of the input.
fn extract_calls(expression: &mut Expression, calls: &mut Vec<ExtractedCall>) {
    match &expression.kind {
        Written::OverAggregate(over) => {
            let name = format!("frame {}", calls.len() + 1);
            calls.push(ExtractedCall {
                pos: expression.pos,
                column_name: name.clone(),
                over: (**over).clone(),
            });
            expression.kind = Written::Column {
                table: Some(String::new()),
                name,
            };
        }
        Written::Lambda { .. } => {}
        _ => expression.for_each_child_mut(&mut |child| extract_calls(child, calls)),
    }
}

impl Relation {
    /// Replaces the aggregates with `OVER` in these expressions with columns, and adds those columns to the relation.
    /// If there are any, the relation also takes over `filter`.
    pub(crate) fn with_over_aggregates<'e>(
        mut self,
        sources: &dyn SourceResolver,
        filter: &mut Option<Expr>,
        expressions: impl Iterator<Item = &'e mut Expression>,
    ) -> Result<Relation> {
        let mut extracted = Vec::new();
        for expression in expressions {
            extract_calls(expression, &mut extracted);
        }

        // Calls with equal frames share one operator.
        let mut frames: Vec<(Frame, Vec<(String, Expression)>)> = Vec::new();
        for ExtractedCall {
            pos,
            column_name,
            over,
        } in extracted
        {
            let frame = self.compile_frame(sources, pos, &over)?;
            let call = (column_name, over.call);

            if let Some((_, calls)) = frames.iter_mut().find(|(existing, _)| *existing == frame) {
                calls.push(call);
            } else if frames.len() < MAX_FRAMES {
                frames.push((frame, vec![call]));
            } else {
                return error_at(
                    pos,
                    format!(
                        "a continuous SELECT can have at most {MAX_FRAMES} different OVER clauses"
                    ),
                );
            }
        }

        // Only the first operator gets the filter. The later ones read its output.
        for (frame, calls) in frames {
            self = self.with_frame(sources, filter.take(), frame, calls)?;
        }

        Ok(self)
    }

    /// Compiles the `OVER` clause of an aggregate. Fails if its frame is too large.
    fn compile_frame(
        &self,
        sources: &dyn SourceResolver,
        pos: usize,
        over: &OverAggregate,
    ) -> Result<Frame> {
        let preceding = match usize::try_from(over.preceding) {
            Ok(rows) if rows <= MAX_PRECEDING_ROWS => rows,
            _ => {
                return error_at(
                    pos,
                    format!(
                        "the frame of a continuous query is at most {MAX_PRECEDING_ROWS} PRECEDING"
                    ),
                );
            }
        };

        let mut compiler = Compiler::new(&self.columns, sources.types(), sources.clock());
        let mut partition_by = Vec::new();
        for written in &over.partition_by {
            partition_by.push(compiler.compile(written)?);
        }

        let mut order_by = Vec::new();
        let mut sort_keys = Vec::new();
        for (written, sort_key) in &over.order_by {
            order_by.push(compiler.compile(written)?);
            sort_keys.push(*sort_key);
        }

        Ok(Frame {
            partition_by,
            order_by,
            sort_keys,
            preceding,
        })
    }

    /// Appends a column for each of `calls`, which are pairs of a column name and an aggregate call.
    fn with_frame(
        mut self,
        sources: &dyn SourceResolver,
        filter: Option<Expr>,
        frame: Frame,
        calls: Vec<(String, Expression)>,
    ) -> Result<Relation> {
        let (names, calls): (Vec<String>, Vec<Expression>) = calls.into_iter().unzip();
        let (aggregates, results) = compile_aggregates(sources, &self.columns, &calls)?;

        if let (RelationNode::UnboundedJoin(join), Some(filter)) = (&mut self.node, &filter) {
            join.push_down(filter);
        }

        let mut columns: Vec<Column> = self.columns.iter().map(Column::without_key_role).collect();
        for (name, result) in names.into_iter().zip(&results) {
            columns.push(Column {
                table: String::new(),
                name,
                sql_type: result.ty.clone(),
                role: ColumnRole::Pseudo,
            });
        }

        let first_source = self.first_source.clone();
        let aggregation = OverAggregation {
            input: self,
            filter,
            frame,
            aggregates,
            results,
        };

        // A change of one row changes the results of later rows, which only a table can express. No column holds its
        // key.
        Ok(Relation {
            node: RelationNode::OverAggregation(Box::new(aggregation)),
            columns,
            is_table: true,
            key: SerdeLayout::for_keys(Format::None, Vec::new()),
            window: None,
            keys: vec![Vec::new()],
            first_source,
        })
    }
}

impl OverAggregation {
    /// Marks the columns that must be decoded. `needed` has one flag for each input column and each result.
    pub(super) fn mark_used_columns(&mut self, needed: &[bool]) {
        let mut needed = needed[..self.input.columns.len()].to_vec();
        let arguments = self.aggregates.iter().flat_map(|call| &call.arguments);
        for expr in arguments
            .chain(&self.filter)
            .chain(&self.frame.partition_by)
            .chain(&self.frame.order_by)
        {
            expr.for_each_column(&mut |index| needed[index] = true);
        }
        self.input.mark_used_columns(&needed);
    }

    pub(super) fn describe_state(&self, text: &mut String) {
        self.input.describe_state(text);
        let calls: Vec<String> = self
            .aggregates
            .iter()
            .map(AggregateCall::describe)
            .collect();
        text.push_str(&format!("frames: {}\n", calls.join(", ")));
    }
}
