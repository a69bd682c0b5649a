//! Casts between types.

use super::text::parse_datum;
use super::time::MICROS_PER_DAY;
use super::value::Datum;
use crate::types::PgType;

impl Datum {
    /// Casts the value to another type. Returns `None` if that type cannot represent it.
    pub(crate) fn cast(&self, to: PgType) -> Option<Datum> {
        if let (Some(element_type), Datum::Array(items)) = (to.element_type(), self) {
            let items: Option<Vec<Datum>> =
                items.iter().map(|item| item.cast(element_type)).collect();
            return Some(Datum::Array(items?.into()));
        }

        Some(match (self, to) {
            (Datum::Null, _) => Datum::Null,
            (Datum::Text(text), to) => return parse_datum(text, to),
            (value, to) if to.is_text() || to == PgType::JSON => Datum::text(value.to_text()),
            (Datum::NamedOid(number, _), to) if to.is_number() => Datum::Int(*number),
            (
                Datum::Bool(value),
                PgType::INT2 | PgType::INT4 | PgType::INT8 | PgType::OID | PgType::XID,
            ) => Datum::Int(i64::from(*value)),
            (value, PgType::INT2 | PgType::INT4 | PgType::INT8 | PgType::OID | PgType::XID) => {
                Datum::Int(value.as_int()?)
            }
            (value, PgType::FLOAT4 | PgType::FLOAT8) => Datum::Float(value.as_float()?),
            (Datum::Int(number), PgType::NUMERIC) => Datum::Numeric(i128::from(*number), 0),
            (Datum::Float(number), PgType::NUMERIC) => Datum::parse_numeric(&number.to_string())?,
            (Datum::Int(number), PgType::BOOL) => Datum::Bool(*number != 0),
            (Datum::Timestamp(micros), PgType::DATE) => {
                Datum::Date(i32::try_from(micros.div_euclid(MICROS_PER_DAY)).ok()?)
            }
            (Datum::Timestamp(micros), PgType::TIME) => {
                Datum::Time(micros.rem_euclid(MICROS_PER_DAY))
            }
            (Datum::Date(days), PgType::TIMESTAMP | PgType::TIMESTAMPTZ) => {
                Datum::Timestamp(i64::from(*days).checked_mul(MICROS_PER_DAY)?)
            }
            (value, _) => value.clone(),
        })
    }
}
