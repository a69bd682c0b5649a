//! Power losses and kills under load, and a negative control that shows that a node without syncs would be detected.

use crate::Options;
use crate::load::Cast;
use crate::native;
use crate::storm::{Figures, Kind, Storm};
use conformance::fault::{Fault, ensure, fail};
use conformance::rig::ScenarioContext;

/// The default number of kills.
const KILLS: u32 = 12;
/// The number of power losses within which a node with no-op syncs must lose data. One is usually enough.
const LIAR_CUTS: u32 = 6;
/// The number of attempts for that control, because lost metadata may prevent the node from starting.
const LIAR_STORMS: u64 = 5;

fn storm(scene: &ScenarioContext<'_>, options: &Options, kind: Kind, blows: u32) -> Result<Figures, Fault> {
    let cast = Cast { partitions: options.partitions, width: options.width(), ..Cast::default() };
    let storm = Storm { folder: &scene.folder, kind, blows, seed: options.seed, cast, through: Vec::new() };
    let figures = storm.run()?;
    scene.figure(&format!("{}; seed {}", figures.line(), options.seed));
    Ok(figures)
}

fn sound(figures: &Figures) -> Result<(), Fault> {
    ensure(figures.anomalies.is_empty(), || figures.anomalies.join("\n    "))
}

/// Power losses on ext4 (`EXT4_IOC_SHUTDOWN`), with the node running or suspended, the journal kept or lost, and with
/// or without partial write-back.
pub(super) fn power_cuts(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    native::powercut()?;
    sound(&storm(scene, options, Kind::Cuts, options.cuts)?)
}

/// SIGKILL with full pipelines. The page cache survives, so acks=1 records must survive too.
pub(super) fn kills(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    sound(&storm(scene, options, Kind::Kills, options.kills.unwrap_or(KILLS))?)
}

/// Negative control: the same power losses with no-op syncs. The checker must find lost records, or else the simulated
/// power losses have no effect.
pub(super) fn without_syncs(scene: &ScenarioContext<'_>, options: &Options) -> Result<(), Fault> {
    native::powercut()?;
    let through = vec![native::liar()?];
    let cast = Cast { topics: false, groups: 0, ..Cast::default() };
    let mut said = Vec::new();
    for seed in (0..LIAR_STORMS).map(|n| options.seed + n) {
        let through = through.clone();
        let storm = Storm { folder: &scene.folder, kind: Kind::Cuts, blows: LIAR_CUTS, seed, cast, through };
        match storm.run() {
            Ok(figures) if figures.lost > 0 => {
                scene.figure(&format!("noticed after {} cuts: {} records lost", figures.blows, figures.lost));
                return Ok(());
            }
            Ok(figures) => said.push(figures.line()),
            // A node that fails to start has also been caught, but not by the checker.
            Err(Fault::Failed(why)) => said.push(why),
            Err(skipped) => return Err(skipped),
        }
    }
    fail(format!("power cuts without a sync, and the checker missed nothing: {}", said.join("; ")))
}
