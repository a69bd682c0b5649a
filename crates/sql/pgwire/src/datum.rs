//! SQL values and their Postgres text and binary formats.

mod binary;
mod cast;
mod interval;
mod literal;
mod numeric;
mod text;
mod time;
mod value;

pub use interval::Interval;
pub(crate) use literal::{array_to_comparison, parameter_to_literal, placeholder_literal};
pub(crate) use text::format_vector;
pub use value::Datum;
pub(crate) use value::{MAX_SCALE, cmp_nulls_last};

#[cfg(test)]
mod tests;
