//! Compiles the standard SQL expressions that ksqlDB's dialect lacks: intervals, `DATE_TRUNC`, `EXTRACT` and dotted
//! access to struct fields.

use super::{Compiler, cast_to};
use crate::ast::{BinaryOp, Expression, ExpressionKind as Written};
use crate::error::{Result, error_at};
use crate::expr::{Expr, ExprKind};
use crate::functions::Function;
use crate::functions::calendar::{ADD_INTERVAL, DATE_FIELDS, TIME_FIELDS, TRUNCATION_UNITS};
use crate::names::stored_name;
use crate::types::Type;
use crate::value::Value;

pub(super) const MISPLACED_INTERVAL: &str = "an INTERVAL can only be added to or subtracted from a date or time, as in ts - INTERVAL '7 days'";

pub(super) const MISPLACED_ROW_NUMBER: &str = "ROW_NUMBER must be a named column of a subquery, with an upper bound: \
    SELECT * FROM (SELECT *, ROW_NUMBER() OVER (PARTITION BY .. ORDER BY ..) AS rn FROM ..) WHERE rn <= 10";

pub(super) const MISPLACED_OVER_AGGREGATE: &str = "an aggregate with OVER is allowed only in the select list of a \
    query without grouping, and not inside a lambda or another aggregate; compute one of the steps in a subquery";

impl Compiler<'_> {
    /// Compiles an arithmetic operator of which one operand is an interval.
    pub(super) fn compile_interval_arithmetic(
        &mut self,
        at: usize,
        operator: BinaryOp,
        a: &Expression,
        b: &Expression,
    ) -> Result<Expr> {
        let (value, months, millis) = match (operator, &a.kind, &b.kind) {
            (BinaryOp::Add, _, Written::Interval { months, millis }) => (a, *months, *millis),
            (BinaryOp::Add, Written::Interval { months, millis }, _) => (b, *months, *millis),
            (BinaryOp::Subtract, _, Written::Interval { months, millis }) => {
                (a, months.saturating_neg(), millis.saturating_neg())
            }
            _ => return error_at(at, MISPLACED_INTERVAL),
        };

        let value = self.compile_date_or_time(value)?;
        let ty = if value.ty == Type::Time {
            Type::Time
        } else {
            Type::Timestamp
        };

        let months = Expr::literal(Value::BigInt(months), Type::BigInt);
        let millis = Expr::literal(Value::BigInt(millis), Type::BigInt);
        Ok(Expr {
            kind: ExprKind::Call(&ADD_INTERVAL, vec![value, months, millis]),
            ty,
        })
    }

    /// Compiles a call of `DATE_TRUNC`, `EXTRACT` or `DATE_PART`.
    pub(super) fn compile_calendar_call(
        &mut self,
        at: usize,
        function: &'static Function,
        arguments: &[Expression],
    ) -> Result<Expr> {
        let name = function.name;
        let [
            Expression {
                kind: Written::Text(written),
                pos,
            },
            value,
        ] = arguments
        else {
            return error_at(
                at,
                format!("{name} requires a quoted unit and a value, as in {name}('hour', ts)"),
            );
        };

        let unit = written.to_uppercase();
        let unit = unit.strip_suffix('S').unwrap_or(&unit);
        let value = self.compile_date_or_time(value)?;

        if name == "DATE_TRUNC" && value.ty == Type::Time {
            return error_at(at, "DATE_TRUNC requires a TIMESTAMP or DATE, not TIME");
        }

        let supported = supported_units(name, &value.ty);
        if !supported.contains(&unit) {
            let ty = &value.ty;
            let supported = supported.join(", ");
            return error_at(
                *pos,
                format!("{name} does not support {written} for a {ty}; use one of {supported}"),
            );
        }

        let ty = calendar_result_type(name, unit);
        let value = if name == "DATE_TRUNC" {
            cast_to(value, &Type::Timestamp)
        } else {
            value
        };
        let unit = Expr::literal(unit.into(), Type::String);
        Ok(Expr {
            kind: ExprKind::Call(function, vec![unit, value]),
            ty,
        })
    }

    fn compile_date_or_time(&mut self, written: &Expression) -> Result<Expr> {
        let value = self.compile(written)?;
        if value.ty.is_time() {
            return Ok(value);
        }

        let fix = if value.ty == Type::BigInt {
            "convert milliseconds with FROM_UNIXTIME(..)"
        } else {
            "add a CAST"
        };
        error_at(
            written.pos,
            format!(
                "expected a TIMESTAMP, DATE or TIME, found {}; {fix}",
                value.ty
            ),
        )
    }

    /// Returns whether the `qualifier` in `qualifier.name` is a struct. A source with the same name takes precedence.
    pub(super) fn names_struct(&self, qualifier: &str) -> bool {
        let source_name = stored_name(qualifier, |name| self.has_source(name));
        if self.has_source(&source_name) {
            return false;
        }

        let struct_name = stored_name(qualifier, |name| self.has_struct(name));
        self.has_struct(&struct_name)
    }

    /// Returns whether a column or a lambda parameter with this name is a struct.
    fn has_struct(&self, name: &str) -> bool {
        let is_column = self
            .columns
            .iter()
            .any(|column| column.name == name && matches!(column.sql_type, Type::Struct(_)));
        let is_parameter = self
            .lambda_parameters
            .iter()
            .any(|(parameter, ty)| parameter == name && matches!(ty, Type::Struct(_)));

        is_column || is_parameter
    }

    /// Compiles `parent.field`, where `parent` is a struct.
    pub(super) fn compile_dotted_field(
        &mut self,
        pos: usize,
        parent: &str,
        field: &str,
    ) -> Result<(ExprKind, Type)> {
        let parent = Expression {
            pos,
            kind: Written::Column {
                table: None,
                name: parent.to_owned(),
            },
        };
        self.compile_field_access(pos, &parent, field)
    }
}

/// Returns the units that the calendar function `name` accepts for a value of type `ty`.
fn supported_units(name: &str, ty: &Type) -> Vec<&'static str> {
    match (name, ty) {
        ("DATE_TRUNC", _) => TRUNCATION_UNITS.to_vec(),
        (_, Type::Time) => TIME_FIELDS.to_vec(),
        ("EXTRACT", Type::Date) => DATE_FIELDS.to_vec(),
        // Both lists start with `EPOCH`, which the error message must name only once.
        _ => [TIME_FIELDS, &DATE_FIELDS[1..]].concat(),
    }
}

fn calendar_result_type(name: &str, unit: &str) -> Type {
    match (name, unit) {
        ("DATE_TRUNC", _) => Type::Timestamp,
        ("DATE_PART", _) => Type::Double,
        (_, "EPOCH" | "SECOND") => Type::Decimal(19, 3),
        _ => Type::Decimal(10, 0),
    }
}
