//! A share group in a run with a mirror. An administrator moves its start offset in both directions.

use super::workload::INPUT;
use super::{Cluster, Cutover};
use crate::application::retry_until_ok;
use crate::swarm::Factor;
use crate::world::Simulation;
use client::{Admin, Error, Isolation};
use tokio::time::{Duration, sleep};
use types::{ErrorCode, SeededRng};

const GROUP: &str = "jobs";
const MAX_PAUSE_MS: u64 = 600;
/// The furthest that the start offset is behind the end of the input.
const MAX_LAG: u64 = 20;

impl Simulation {
    pub(super) fn start_share_group(&mut self, cluster: Cluster) {
        if !self.options.has_factor(Factor::ShareGroups) {
            return;
        }

        let mut rng = SeededRng::new(self.mirror.rng.next_u64());
        self.spawn(cluster, async move |admin| {
            loop {
                sleep(Duration::from_millis(rng.below(MAX_PAUSE_MS))).await;
                let lag = rng.below(MAX_LAG).cast_signed();
                retry_until_ok(async || move_start_offset(&admin, lag).await).await;
            }
        });
    }

    /// Returns the group's start offset in `cluster`, or `None` if it has none.
    pub(super) async fn share_start_offset(
        &mut self,
        cluster: Cluster,
    ) -> Result<Option<i64>, String> {
        if !self.options.has_factor(Factor::ShareGroups) {
            return Ok(None);
        }

        self.call(cluster, "DescribeShareGroupOffsets", start_offset)
            .await
    }

    /// Checks the start offset after [`Simulation::check_logs`], and before any application uses the destination.
    pub(super) async fn check_share_group(&mut self, cutover: &Cutover) -> Result<(), String> {
        let copied = self.share_start_offset(cutover.destination).await?;

        let mut partitions = cutover.report.partitions();
        let input = partitions.find(|(topic, _)| *topic == INPUT);
        let mirrored_end = input.map_or(0, |(_, partition)| partition.mirrored_end_offset);
        if let Some(offset) = copied {
            if offset > mirrored_end {
                return Err(format!(
                    "share group {GROUP} starts at offset {offset}, beyond the mirrored end {mirrored_end}"
                ));
            }
            self.observed.insert(Factor::ShareGroups);
        }

        let Some(before) = self.mirror.promoted_share_offset.take() else {
            return Ok(());
        };
        // The two differ only if a request of the killed administrator was still in progress.
        let after = self.share_start_offset(cutover.destination.other()).await?;
        if copied != Some(before) && copied != after {
            return Err(format!(
                "the promoted share group {GROUP} starts at {copied:?} instead of {after:?}"
            ));
        }
        Ok(())
    }
}

async fn move_start_offset(admin: &Admin, lag: i64) -> Result<(), Error> {
    let client = admin.client();
    let (start, end) = client
        .offset_range(INPUT, 0, Isolation::ReadUncommitted)
        .await?;

    let offsets = [((INPUT.to_owned(), 0), start.max(end - lag))];
    admin.alter_share_offsets(GROUP, &offsets.into()).await
}

async fn start_offset(admin: &Admin) -> Result<Option<i64>, Error> {
    let offsets = match admin.share_offsets(GROUP).await {
        Err(error) if error.code() == Some(ErrorCode::GroupIdNotFound) => return Ok(None),
        described => described?,
    };

    let input = offsets.get(&(INPUT.to_owned(), 0));
    Ok(input.and_then(|position| position.start))
}
