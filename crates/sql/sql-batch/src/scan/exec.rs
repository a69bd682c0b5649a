//! The operator that scans a topic. Each output partition reads whole topic partitions.

use super::decode::ScanTask;
use super::reader::PartitionRange;
use crate::scan::spec::ScanSpec;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::error::Result;
use datafusion::execution::TaskContext;
use datafusion::physical_expr::EquivalenceProperties;
use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType, SchedulingType};
use datafusion::physical_plan::metrics::{BaselineMetrics, ExecutionPlanMetricsSet, MetricsSet};
use datafusion::physical_plan::stream::RecordBatchReceiverStreamBuilder;
use datafusion::physical_plan::{
    DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PhysicalExpr, PlanProperties,
    SendableRecordBatchStream, Statistics, StatisticsArgs,
};
use std::cmp::Reverse;
use std::fmt;
use std::sync::Arc;

/// The number of records that justifies another task, which opens its own connections.
const MIN_RECORDS_PER_TASK: usize = 4096;

#[derive(Debug)]
pub(super) struct TopicScanExec {
    spec: Arc<ScanSpec>,
    /// The ranges that each output partition reads.
    tasks: Vec<Vec<PartitionRange>>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl TopicScanExec {
    pub(super) fn new(
        spec: ScanSpec,
        ranges: Vec<PartitionRange>,
        max_tasks: usize,
    ) -> TopicScanExec {
        let tasks = assign_ranges(ranges, max_tasks);
        let properties = PlanProperties::new(
            EquivalenceProperties::new(Arc::clone(&spec.schema)),
            Partitioning::UnknownPartitioning(tasks.len()),
            EmissionType::Incremental,
            Boundedness::Bounded,
        );
        let properties = Arc::new(properties.with_scheduling_type(SchedulingType::Cooperative));

        TopicScanExec {
            spec: Arc::new(spec),
            tasks,
            properties,
            metrics: ExecutionPlanMetricsSet::new(),
        }
    }

    /// Returns an upper bound on the number of records that the scan reads.
    pub(super) fn record_count(&self) -> usize {
        self.tasks
            .iter()
            .flatten()
            .map(PartitionRange::offset_count)
            .sum()
    }
}

impl DisplayAs for TopicScanExec {
    fn fmt_as(&self, format: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ScanSpec {
            source,
            columns,
            filter,
            limit,
            ..
        } = &*self.spec;

        let columns: Vec<&str> = columns.iter().map(|column| column.name.as_str()).collect();
        let mut details = vec![
            format!("topic={}", source.topic),
            format!("columns=[{}]", columns.join(", ")),
        ];
        if !filter.descriptions.is_empty() {
            details.push(format!("filters=[{}]", filter.descriptions.join(", ")));
        }
        if let Some(limit) = limit {
            details.push(format!("limit={limit}"));
        }

        let partition_count: usize = self.tasks.iter().map(Vec::len).sum();
        details.push(format!("partitions={partition_count}"));
        details.push(format!("max_records={}", self.record_count()));

        match format {
            DisplayFormatType::Default | DisplayFormatType::Verbose => {
                write!(f, "TopicScanExec: {}", details.join(", "))
            }
            DisplayFormatType::TreeRender => f.write_str(&details.join("\n")),
        }
    }
}

impl ExecutionPlan for TopicScanExec {
    fn name(&self) -> &str {
        "TopicScanExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        Vec::new()
    }

    fn apply_expressions(
        &self,
        _visit: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(
        self: Arc<Self>,
        _children: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(self)
    }

    fn execute(
        &self,
        partition: usize,
        context: Arc<TaskContext>,
    ) -> Result<SendableRecordBatchStream> {
        let mut stream = RecordBatchReceiverStreamBuilder::new(Arc::clone(&self.spec.schema), 1);
        let metrics = BaselineMetrics::new(&self.metrics, partition);
        let task = ScanTask::new(Arc::clone(&self.spec), &context, metrics, stream.tx())?;
        // Dropping the stream aborts the task, which stops its fetches.
        stream.spawn(task.run(self.tasks[partition].clone()));
        Ok(stream.build())
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }

    fn statistics_from_inputs(
        &self,
        _inputs: &[Arc<Statistics>],
        args: &StatisticsArgs,
    ) -> Result<Arc<Statistics>> {
        // The count is never exact: compaction, transactions, tombstones and unreadable records reduce it.
        let count: usize = match args
            .partition()
            .and_then(|partition| self.tasks.get(partition))
        {
            Some(ranges) => ranges.iter().map(PartitionRange::offset_count).sum(),
            None => self.record_count(),
        };
        Ok(Arc::new(
            Statistics::new_unknown(&self.spec.schema).with_num_rows(Precision::Inexact(count)),
        ))
    }
}

/// Distributes ranges over at least one and at most `max_tasks` tasks, giving each a similar number of records.
fn assign_ranges(mut ranges: Vec<PartitionRange>, max_tasks: usize) -> Vec<Vec<PartitionRange>> {
    let total: usize = ranges.iter().map(PartitionRange::offset_count).sum();
    let count = (total / MIN_RECORDS_PER_TASK)
        .min(ranges.len())
        .min(max_tasks)
        .max(1);

    let mut tasks = vec![Vec::<PartitionRange>::new(); count];
    let mut loads = vec![0usize; count];
    ranges.sort_by_key(|range| Reverse(range.offset_count()));
    for range in ranges {
        let lightest = (0..count).min_by_key(|task| loads[*task]).unwrap_or(0);
        loads[lightest] += range.offset_count();
        tasks[lightest].push(range);
    }

    for ranges in &mut tasks {
        ranges.sort_by_key(|range| range.partition);
    }
    tasks
}
