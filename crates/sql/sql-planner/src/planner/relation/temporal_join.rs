//! Temporal joins: `JOIN t FOR SYSTEM_TIME AS OF s.ROWTIME` matches each event with the version of the table's row that
//! was valid at the event's time.

use super::{JoinStrategy, Relation, RelationNode, SourceResolver};
use crate::ast::{Expression, ExpressionKind as Written, Join, TEMPORAL_JOIN_FORM};
use crate::compile::{Column, Compiler};
use crate::error::{Result, error_at};
use crate::formats::{Format, SerdeLayout};

impl Relation {
    /// Plans a join whose table has `FOR SYSTEM_TIME AS OF time`. The result is a stream without a key.
    pub(super) fn join_temporal(
        self,
        sources: &dyn SourceResolver,
        join: &Join,
        right: Relation,
        time: &Expression,
    ) -> Result<Relation> {
        let reject = |requirement: &str| {
            error_at::<Relation>(
                time.pos,
                format!("FOR SYSTEM_TIME AS OF requires {requirement}: {TEMPORAL_JOIN_FORM}"),
            )
        };

        if self.is_table {
            return reject("a stream on the left of the join");
        }

        let is_plain_table = right.is_table
            && right.window.is_none()
            && matches!(right.node, RelationNode::Source(..));
        if !is_plain_table {
            return reject(
                "the name of a table without windows, not a stream, a subquery or LATEST",
            );
        }

        if !self.names_event_time(sources, time)? {
            return reject(
                "the stream's event time, which is ROWTIME or the column that its TIMESTAMP option names",
            );
        }

        let mut joined = self.join(sources, join, right)?;
        let RelationNode::Join(lookup) = &mut joined.node else {
            unreachable!("a join should be a Join node")
        };
        lookup.strategy = JoinStrategy::Temporal;

        let columns = joined
            .columns
            .iter()
            .map(Column::without_key_role)
            .collect();
        Ok(Relation {
            columns,
            key: SerdeLayout::for_keys(Format::None, Vec::new()),
            keys: Vec::new(),
            ..joined
        })
    }

    /// Returns whether `time` is a reference to a column that holds the event time of this stream.
    fn names_event_time(&self, sources: &dyn SourceResolver, time: &Expression) -> Result<bool> {
        if !matches!(time.kind, Written::Column { .. }) {
            return Ok(false);
        }

        let mut compiler = Compiler::new(&self.columns, sources.types(), sources.clock());
        let column = compiler.compile(time)?.as_column();
        Ok(column.is_some_and(|index| self.is_event_time(index)))
    }

    /// Returns whether the column at `index` is known to hold the time of each event of this stream.
    fn is_event_time(&self, index: usize) -> bool {
        match &self.node {
            RelationNode::Source(source, _) => {
                // `ROWTIME` follows the declared columns.
                if index == source.columns.len() {
                    return true;
                }

                let time_column = source.time.as_ref();
                time_column.is_some_and(|time| time.name == self.columns[index].name)
            }
            // The result of a table lookup keeps the time of the event on its left side.
            RelationNode::Join(join)
                if matches!(
                    join.strategy,
                    JoinStrategy::StreamTable | JoinStrategy::Temporal
                ) =>
            {
                index < join.left.columns.len() && join.left.is_event_time(index)
            }
            RelationNode::Queries(plans) => plans.iter().all(|plan| {
                let Some(input_index) = plan.columns[index].value.as_column() else {
                    return false;
                };
                let input = &plan.relation;
                input_index < input.columns.len() && input.is_event_time(input_index)
            }),
            _ => false,
        }
    }
}
