//! What the tasks of one scan read and return.

use crate::scan::columns::ScanColumn;
use crate::scan::filter::ScanFilter;
use crate::scan::reader::TopicReader;
use crate::scan::warnings::ScanWarnings;
use datafusion::arrow::datatypes::SchemaRef;
use sql_planner::Source;
use std::sync::Arc;

/// The parameters that all tasks of one scan share.
#[derive(Debug)]
pub(super) struct ScanSpec {
    pub(super) source: Arc<Source>,
    pub(super) reader: Arc<dyn TopicReader>,
    pub(super) warnings: Arc<ScanWarnings>,
    pub(super) columns: Vec<ScanColumn>,
    pub(super) schema: SchemaRef,
    pub(super) filter: ScanFilter,
    /// The number of rows after which each task stops.
    pub(super) limit: Option<usize>,
}
