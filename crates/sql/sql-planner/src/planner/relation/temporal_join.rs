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
        if !(right.is_table
            && right.window.is_none()
            && matches!(right.node, RelationNode::Source(..)))
        {
            return reject(
                "the name of a table without windows, not a stream, a subquery or LATEST",
            );
        }
        let column = match &time.kind {
            Written::Column { .. } => {
                Compiler::new(&self.columns, sources.types(), sources.clock())
                    .compile(time)?
                    .as_column()
            }
            _ => None,
        };
        if !column.is_some_and(|at| self.is_event_time(at)) {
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

    /// Returns whether the column with the index `at` is known to hold the time of each event of this stream.
    fn is_event_time(&self, at: usize) -> bool {
        match &self.node {
            RelationNode::Source(source, _) => {
                // `ROWTIME` follows the declared columns.
                at == source.columns.len()
                    || source
                        .time
                        .as_ref()
                        .is_some_and(|time| time.name == self.columns[at].name)
            }
            RelationNode::Join(join)
                if matches!(
                    join.strategy,
                    JoinStrategy::StreamTable | JoinStrategy::Temporal
                ) =>
            {
                at < join.left.columns.len() && join.left.is_event_time(at)
            }
            RelationNode::Queries(plans) => plans.iter().all(|plan| {
                let column = plan.columns[at]
                    .value
                    .as_column()
                    .filter(|at| *at < plan.relation.columns.len());
                column.is_some_and(|at| plan.relation.is_event_time(at))
            }),
            _ => false,
        }
    }
}
