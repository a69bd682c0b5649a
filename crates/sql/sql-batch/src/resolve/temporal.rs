//! Rewrites `JOIN table FOR SYSTEM_TIME AS OF time` to a join with the table's history.
//!
//! Each record of the table is a version of its key. It is valid from its `ROWTIME` until that of the next version.

use super::scope::{Relation, Scope, qualified};
use super::template::{self, wrap};
use super::{Resolver, Table, calls};
use crate::columns::{DUPLICATE_SEPARATOR, quoted};
use crate::error::{BatchError, Result};
use crate::resolve::qualifiers::last_part;
use crate::scan::TableRows;
use crate::syntax::{AS_OF_MARKER, MARKER_QUOTE};
use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArg, FunctionArgExpr, Join, JoinOperator, ObjectName, TableFactor,
};
use std::sync::Arc;

const ADD_END_OF_VALIDITY: &str = r#"
    SELECT *, lead(rowtime) OVER (PARTITION BY "__key" ORDER BY rowtime, "__partition", "__offset") AS "valid until"
    FROM t"#;
const OMIT_TOMBSTONES: &str = r#"SELECT * FROM t WHERE NOT "__is_tombstone""#;

/// Removes the clause from `factor`, and returns its time.
pub(super) fn take_time(factor: &mut TableFactor) -> Option<Expr> {
    let TableFactor::Table { args, .. } = factor else {
        return None;
    };
    let [FunctionArg::Unnamed(marker), FunctionArg::Unnamed(time)] = &args.as_ref()?.args[..]
    else {
        return None;
    };
    let (FunctionArgExpr::Expr(Expr::Identifier(marker)), FunctionArgExpr::Expr(time)) =
        (marker, time)
    else {
        return None;
    };
    if marker.quote_style != Some(MARKER_QUOTE) || marker.value != AS_OF_MARKER {
        return None;
    }

    let time = time.clone();
    *args = None;
    Some(time)
}

pub(super) fn misplaced_clause() -> BatchError {
    let message = "FOR SYSTEM_TIME AS OF applies only to a table without windows on the right of JOIN or LEFT JOIN";

    BatchError::new("0A000", message)
}

impl Resolver<'_> {
    /// Adds the table of `join` to `scope`, with the versions of its rows that were valid at `time`.
    pub(super) fn resolve_temporal_join(
        &mut self,
        join: &mut Join,
        time: &Expr,
        scope: &mut Scope,
    ) -> Result<()> {
        let is_inner_or_left = matches!(
            join.join_operator,
            JoinOperator::Join(_)
                | JoinOperator::Inner(_)
                | JoinOperator::Left(_)
                | JoinOperator::LeftOuter(_)
        );
        if !is_inner_or_left {
            return Err(misplaced_clause());
        }

        let versions = self.resolve_versions(&mut join.relation)?;
        let valid_from = qualified(&versions.name, "rowtime");
        let valid_until = qualified(&versions.name, "valid until");

        let Some(condition) = scope.join(Scope::of(versions), &mut join.join_operator)? else {
            return Err(misplaced_clause());
        };
        // A version is valid from its own time up to, but not including, that of the next. The last version
        // has no end.
        let text = "$1 AND $2 <= $4 AND ($3 IS NULL OR $3 > $4)";
        *condition = template::expression(text, &[&*condition, &valid_from, &valid_until, time])?;

        calls::rewrite(condition, scope, self.user)
    }

    /// Replaces the table that `factor` names with all versions of its rows.
    fn resolve_versions(&mut self, factor: &mut TableFactor) -> Result<Relation> {
        let TableFactor::Table { name, alias, .. } = factor else {
            unreachable!("only a table should have the clause");
        };

        self.count_relations(1)?;
        let relation = self.resolve_table(name, alias)?;
        let is_common_table = relation.table_schema.is_none();
        if is_common_table {
            return Err(misplaced_clause());
        }

        let source = self.find_table(name)?.source;
        if !source.is_table || source.is_windowed() {
            return Err(misplaced_clause());
        }

        let history_name = format!("{}{DUPLICATE_SEPARATOR}history", last_part(name)?.value);
        if !self.names.tables.contains_key(&history_name) {
            let history = Table {
                provider: (self.open_table)(Arc::clone(&source), TableRows::History)?,
                source,
                rows: TableRows::History,
            };
            self.names.tables.insert(history_name.clone(), history);
        }

        *name = ObjectName::from(vec![quoted(&history_name)]);
        // A tombstone ends the version before it, so it is removed only after the ends are computed.
        wrap(factor, &relation.name, ADD_END_OF_VALIDITY, &[])?;
        wrap(factor, &relation.name, OMIT_TOMBSTONES, &[])?;
        Ok(relation)
    }
}
