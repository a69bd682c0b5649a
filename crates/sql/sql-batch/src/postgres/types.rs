//! PostgreSQL's type resolution: which casts exist, which are implicit, and the common type of several values
//! (PostgreSQL manual, chapter 10).

use super::casts::cast_array;
use super::datetime::{INTERVAL, TIME, TIMESTAMP, timestamptz};
use super::error::{CANNOT_CAST, DATATYPE_MISMATCH, sql_error, unsupported};
use super::intervals;
use super::kernel::{Typed, call, known_type};
use super::numbers::{INEXACT_SCALE, MAX_DIGITS, decimal_type, digits_and_scale, parse_decimal};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef, TimeUnit};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::logical_expr::expr::Placeholder;
use datafusion::logical_expr::planner::TypePlanner;
use datafusion::logical_expr::{Cast, Expr, ExprSchemable};
use datafusion::sql::sqlparser::ast::{DataType as SqlType, ExactNumberInfo, TimezoneInfo};
use std::sync::Arc;

pub(super) const TEXT: DataType = DataType::Utf8View;

/// A group of types that follow the same rules. Of two numeric or two date kinds, the later one is the common kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    /// A string literal, NULL or a parameter, which takes its type from the context.
    Unknown,
    Boolean,
    Integer,
    Numeric,
    Float,
    Text,
    Bytes,
    Date,
    Timestamp,
    Time,
    Interval,
    /// Arrays, maps and structs, which follow DataFusion's rules.
    Other,
}

impl Kind {
    pub(super) fn of(ty: &DataType) -> Kind {
        match ty {
            DataType::Null | DataType::Utf8 => Kind::Unknown,
            DataType::Boolean => Kind::Boolean,
            DataType::Int16 | DataType::Int32 | DataType::Int64 => Kind::Integer,
            DataType::Decimal128(..) => Kind::Numeric,
            DataType::Float32 | DataType::Float64 => Kind::Float,
            DataType::Utf8View => Kind::Text,
            DataType::Binary => Kind::Bytes,
            DataType::Date32 => Kind::Date,
            DataType::Timestamp(..) => Kind::Timestamp,
            DataType::Time64(_) => Kind::Time,
            DataType::Interval(_) => Kind::Interval,
            _ => Kind::Other,
        }
    }

    pub(super) fn is_number(self) -> bool {
        matches!(self, Kind::Integer | Kind::Numeric | Kind::Float)
    }

    pub(super) fn has_date(self) -> bool {
        matches!(self, Kind::Date | Kind::Timestamp)
    }

    /// Returns whether both kinds are numbers, or both have a date.
    fn is_related_to(self, other: Kind) -> bool {
        (self.is_number() && other.is_number()) || (self.has_date() && other.has_date())
    }

    /// Returns whether PostgreSQL has an explicit cast to `target`. Arrays, maps and structs have none.
    fn can_cast_to(self, target: Kind) -> bool {
        match (self, target) {
            (Kind::Other, _) | (_, Kind::Other) => false,
            (Kind::Unknown | Kind::Text, _) | (_, Kind::Text) | (Kind::Timestamp, Kind::Time) => {
                true
            }
            (Kind::Boolean, Kind::Integer) | (Kind::Integer, Kind::Boolean) => true,
            _ => self.is_related_to(target),
        }
    }
}

/// Returns PostgreSQL's name for a type, for error messages.
pub(super) fn type_name(ty: &DataType) -> String {
    let name = match ty {
        DataType::Null | DataType::Utf8 => "unknown",
        DataType::Boolean => "boolean",
        DataType::Int16 => "smallint",
        DataType::Int32 => "integer",
        DataType::Int64 => "bigint",
        DataType::Decimal128(precision, scale) => return format!("numeric({precision},{scale})"),
        DataType::Float32 => "real",
        DataType::Float64 => "double precision",
        DataType::Utf8View => "text",
        DataType::Binary => "bytea",
        DataType::Date32 => "date",
        DataType::Timestamp(_, None) => "timestamp",
        DataType::Timestamp(..) => "timestamptz",
        DataType::Time64(_) => "time",
        DataType::Interval(_) => "interval",
        other => return other.to_string(),
    };
    name.to_owned()
}

impl Typed {
    /// Determines the type of `expr`, and converts Arrow types that PostgreSQL lacks to their closest equivalent.
    pub(super) fn of(expr: Expr, schema: &DFSchema) -> Result<Typed> {
        let ty = known_type(&expr).map_or_else(|| expr.get_type(schema), Ok)?;
        let standard = match &ty {
            DataType::Utf8 if matches!(expr, Expr::Literal(..)) => DataType::Utf8,
            DataType::Utf8 | DataType::LargeUtf8 => TEXT,
            DataType::Int8 | DataType::UInt8 | DataType::UInt16 => DataType::Int32,
            DataType::UInt32 | DataType::UInt64 => DataType::Int64,
            DataType::Timestamp(unit, zone) if *unit != TimeUnit::Microsecond => {
                DataType::Timestamp(TimeUnit::Microsecond, zone.clone())
            }
            other => other.clone(),
        };
        Ok(Typed { expr, ty }.arrow_cast(&standard))
    }

    pub(super) fn kind(&self) -> Kind {
        Kind::of(&self.ty)
    }

    /// Casts with Arrow's rules. Unlike a function call, the optimizer can move such a cast out of a comparison.
    pub(super) fn arrow_cast(self, to: &DataType) -> Typed {
        if self.ty == *to {
            return self;
        }
        Typed {
            expr: Expr::Cast(Cast::new(Box::new(self.expr), to.clone())),
            ty: to.clone(),
        }
    }

    /// Applies an explicit cast. A literal is converted immediately, so that it remains a literal.
    pub(super) fn cast(self, to: &DataType) -> Result<Typed> {
        if self.ty == *to {
            return Ok(self);
        }
        if self.ty == DataType::Null {
            return self.cast_untyped(to);
        }
        if self.kind() == Kind::Other && Kind::of(to) == Kind::Other {
            return Ok(self.arrow_cast(to));
        }

        if !self.kind().can_cast_to(Kind::of(to)) {
            let message = format!(
                "cannot cast type {} to {}",
                type_name(&self.ty),
                type_name(to)
            );
            return Err(sql_error(CANNOT_CAST, message));
        }

        if let Expr::Literal(value, _) = &self.expr {
            let converted = cast_array(&[value.to_array()?], to)?;
            let literal = ScalarValue::try_from_array(converted.as_ref(), 0)?;
            return Ok(Typed::literal(literal));
        }

        let name = format!("to {}", type_name(to));
        let target = to.clone();
        Ok(call(&name, vec![self], to.clone(), move |args| {
            cast_array(args, &target)
        }))
    }

    /// Gives the type `to` to a parameter, a NULL or another expression of Arrow's null type.
    fn cast_untyped(self, to: &DataType) -> Result<Typed> {
        Ok(match self.expr {
            Expr::Placeholder(Placeholder { id, .. }) => {
                let field = Arc::new(Field::new("", to.clone(), true));
                Typed {
                    expr: Expr::Placeholder(Placeholder::new_with_field(id, Some(field))),
                    ty: to.clone(),
                }
            }
            Expr::Literal(..) => Typed::literal(ScalarValue::try_from(to)?),
            _ => self.arrow_cast(to),
        })
    }

    /// Applies an implicit cast, which only widens a value or gives a type to an unknown one.
    pub(super) fn coerce(self, to: &DataType) -> Result<Typed> {
        let from = self.kind();
        let target = Kind::of(to);

        let is_widening = from.is_related_to(target) && from < target;
        let is_implicit = from == Kind::Unknown || from == target || is_widening;
        if !is_implicit {
            let expected = type_name(to);
            let found = type_name(&self.ty);
            let message = format!(
                "expected a value of type {expected}, but found {found}. Add an explicit cast."
            );
            return Err(sql_error(DATATYPE_MISMATCH, message));
        }

        let is_exact = matches!(from, Kind::Integer | Kind::Numeric) && target != Kind::Float;
        if is_exact && !matches!(self.expr, Expr::Literal(..)) {
            Ok(self.arrow_cast(to))
        } else {
            self.cast(to)
        }
    }

    /// Casts to `numeric` without a precision.
    pub(super) fn into_numeric(self) -> Result<Typed> {
        let ty = if let Some(text) = self.as_str() {
            let (value, scale) = parse_decimal(text)?;
            let digits = value
                .wrapping_abs()
                .checked_ilog10()
                .map_or(1, |log| log as i32 + 1);
            decimal_type(digits - scale, scale)
        } else if matches!(self.kind(), Kind::Integer | Kind::Numeric) {
            let (digits, scale) = digits_and_scale(&self.ty);
            decimal_type(digits, scale)
        } else if self.ty == DataType::Null && matches!(self.expr, Expr::Literal(..)) {
            decimal_type(1, 0)
        } else {
            decimal_type(MAX_DIGITS, INEXACT_SCALE)
        };

        self.cast(&ty)
    }
}

/// Returns the type to which both types convert implicitly.
fn common_type(left: &DataType, right: &DataType) -> Result<DataType> {
    let left_kind = Kind::of(left);
    let right_kind = Kind::of(right);
    if right_kind == Kind::Unknown || left == right {
        return Ok(left.clone());
    }
    if left_kind == Kind::Unknown {
        return Ok(right.clone());
    }

    if left_kind != right_kind && !left_kind.is_related_to(right_kind) {
        let left = type_name(left);
        let right = type_name(right);
        let message = format!("types {left} and {right} cannot be matched. Add an explicit cast.");
        return Err(sql_error(DATATYPE_MISMATCH, message));
    }

    let (left_digits, left_scale) = digits_and_scale(left);
    let (right_digits, right_scale) = digits_and_scale(right);
    let has_zone = |ty: &DataType| matches!(ty, DataType::Timestamp(_, Some(_)));

    Ok(match left_kind.max(right_kind) {
        Kind::Integer if left_digits < right_digits => right.clone(),
        Kind::Numeric => decimal_type(left_digits.max(right_digits), left_scale.max(right_scale)),
        Kind::Float => DataType::Float64,
        Kind::Timestamp if has_zone(left) || has_zone(right) => timestamptz(),
        Kind::Timestamp => TIMESTAMP,
        _ => left.clone(),
    })
}

/// Returns the common type of `values`. Converts string literals among decimals, so that they keep their scale.
fn resolve(values: &mut [Typed]) -> Result<DataType> {
    let fold = |values: &[Typed]| {
        values
            .iter()
            .try_fold(DataType::Null, |ty, value| common_type(&ty, &value.ty))
    };

    match Kind::of(&fold(values)?) {
        Kind::Unknown => return Ok(TEXT),
        Kind::Numeric => {
            for value in values.iter_mut().filter(|value| value.ty == DataType::Utf8) {
                *value = value.clone().into_numeric()?;
            }
        }
        _ => {}
    }

    fold(values)
}

/// Converts `values` to their common type, as for the branches of `CASE`.
pub(super) fn unify(mut values: Vec<Typed>) -> Result<Vec<Typed>> {
    let ty = resolve(&mut values)?;
    if Kind::of(&ty) == Kind::Other {
        return Ok(values);
    }
    values.into_iter().map(|value| value.coerce(&ty)).collect()
}

/// Converts `values` so that Arrow compares them as PostgreSQL does. A column keeps its type if it can.
pub(super) fn comparable(mut values: Vec<Typed>) -> Result<Vec<Expr>> {
    let ty = resolve(&mut values)?;
    if matches!(ty, DataType::Struct(_)) {
        return unsupported("comparing rows or structs", "Compare their fields.");
    }

    // Decimals whose common type would need more than 38 digits are compared with 256 bits.
    let (_, scale) = digits_and_scale(&ty);
    let overflows = |value: &Typed| {
        value.kind().is_number() && digits_and_scale(&value.ty).0 + scale > MAX_DIGITS
    };
    if Kind::of(&ty) == Kind::Numeric && values.iter().any(overflows) {
        let wide = DataType::Decimal256(76, scale as i8);
        return values
            .into_iter()
            .map(|value| Ok(value.into_numeric()?.arrow_cast(&wide).expr))
            .collect();
    }

    let is_interval = intervals::compares_by_length(&ty)?;
    let keys = unify(values)?.into_iter().map(|value| value.expr);
    if is_interval {
        Ok(keys.map(intervals::length).collect())
    } else {
        Ok(keys.collect())
    }
}

/// Maps the SQL type names that DataFusion reads differently from PostgreSQL.
#[derive(Debug)]
pub(super) struct PostgresTypes;

impl TypePlanner for PostgresTypes {
    /// Maps a SQL type to its Arrow type where PostgreSQL differs from DataFusion. Returns `None` for the others.
    fn plan_type_field(&self, sql_type: &SqlType) -> Result<Option<FieldRef>> {
        let ty = match sql_type {
            SqlType::Timestamp(None | Some(6), TimezoneInfo::Tz | TimezoneInfo::WithTimeZone) => {
                timestamptz()
            }
            SqlType::Timestamp(None | Some(6), _) => TIMESTAMP,
            SqlType::Time(None | Some(6), TimezoneInfo::None | TimezoneInfo::WithoutTimeZone) => {
                TIME
            }
            SqlType::Interval {
                fields: None,
                precision: None,
            } => INTERVAL,
            // The precision is in bits, and a `real` has 24 of them.
            SqlType::Float(ExactNumberInfo::Precision(..=24)) => DataType::Float32,
            SqlType::Float(_) => DataType::Float64,
            // Only the elements of an array reach this arm, because other casts to `numeric` are rewritten.
            SqlType::Numeric(ExactNumberInfo::None) | SqlType::Decimal(ExactNumberInfo::None) => {
                decimal_type(MAX_DIGITS, INEXACT_SCALE)
            }
            SqlType::Timestamp(..) => {
                return unsupported(&format!("the type {sql_type}"), "Use date_trunc.");
            }
            SqlType::Char(_) | SqlType::Character(_) | SqlType::JSON | SqlType::Uuid => {
                return unsupported(&format!("the type {sql_type}"), "Use text.");
            }
            _ => return Ok(None),
        };

        Ok(Some(Arc::new(Field::new("", ty, true))))
    }
}
