//! Resolves the names of columns.

use super::suggestions::unknown_name_hint;
use super::{ColumnRole, Compiler};
use crate::error::{Result, error_at};
use crate::expr::{Expr, ExprKind};
use crate::names::stored_name;

impl Compiler<'_> {
    /// Compiles a name. An unqualified name refers to the innermost lambda parameter that has it, if there is one.
    pub(super) fn compile_column(
        &self,
        at: usize,
        table: Option<&str>,
        name: &str,
    ) -> Result<Expr> {
        let parameters = &self.lambda_parameters;
        if table.is_none()
            && let Some(index) = parameters
                .iter()
                .rposition(|(parameter, _)| parameter == name)
        {
            let (_, ty) = &parameters[index];
            return Ok(Expr {
                kind: ExprKind::Local(index),
                ty: ty.clone(),
            });
        }

        let index = self.resolve_column_index(at, table, name)?;
        Ok(Expr::column(index, self.columns[index].sql_type.clone()))
    }

    /// Resolves a column name to its index.
    pub(crate) fn resolve_column_index(
        &self,
        at: usize,
        table: Option<&str>,
        name: &str,
    ) -> Result<usize> {
        let table = table.map(|table| stored_name(table, |table| self.has_source(table)));
        let table = table.as_deref();
        let name = stored_name(name, |name| {
            self.columns
                .iter()
                .any(|column| column.is_named(table, name))
        });

        let mut matches = self
            .columns
            .iter()
            .enumerate()
            .filter(|(_, column)| column.is_named(table, &name));
        let Some((index, column)) = matches.next() else {
            return error_at(at, self.unknown_column_message(table, &name));
        };

        if let Some((_, other_column)) = matches.next() {
            let first = &column.table;
            let second = &other_column.table;
            let fix = format!("write {first}.{name} or {second}.{name}");
            return error_at(
                at,
                format!("column {name} is ambiguous between {first} and {second}; {fix}"),
            );
        }

        Ok(index)
    }

    pub(super) fn has_source(&self, alias: &str) -> bool {
        self.columns.iter().any(|column| column.table == alias)
    }

    /// Explains why no column has the given name.
    fn unknown_column_message(&self, table: Option<&str>, name: &str) -> String {
        if let Some(table) = table
            && !self.has_source(table)
        {
            return format!("unknown source {table} in this query");
        }

        let mut candidates = Vec::new();
        for column in self.columns {
            let is_declared = matches!(
                column.role,
                ColumnRole::Key | ColumnRole::Value | ColumnRole::Header
            );
            if is_declared && column.is_in_source(table) {
                candidates.push(column.name.as_str());
            }
        }

        format!(
            "unknown column {name}{}",
            unknown_name_hint(name, &candidates)
        )
    }
}
