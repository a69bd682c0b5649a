//! Decimal numbers of any size: parsing, exact comparison, and the two's-complement encoding that Avro uses.

mod literal;
pub mod twos_complement;

pub use literal::DecimalLiteral;
