//! Adapts fallible functions to the visitors of the syntax tree.

use crate::error::{BatchError, Result};
use datafusion::sql::sqlparser::ast::{VisitMut, VisitorMut};
use std::ops::ControlFlow;

/// Runs a visitor that stops with an error.
pub(crate) fn visit(
    node: &mut impl VisitMut,
    visitor: &mut impl VisitorMut<Break = BatchError>,
) -> Result<()> {
    node.visit(visitor).break_value().map_or(Ok(()), Err)
}

/// Converts a result to the return value of a visitor's method.
pub(crate) fn flow(result: Result<()>) -> ControlFlow<BatchError> {
    result.map_or_else(ControlFlow::Break, ControlFlow::Continue)
}
