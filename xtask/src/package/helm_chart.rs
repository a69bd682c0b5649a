//! Builds the Helm chart's archive. It has the layout of `helm package`, but is reproducible and needs no Helm.

use super::{Release, path_error};
use crate::process;
use std::path::Path;

const CHARTS_DIR: &str = "packaging/helm";
const CHART_NAME: &str = "thalweg";

/// Writes `thalweg-VERSION.tgz` to `out`. Fails if the chart's versions differ from the release's.
pub(super) fn build_chart(root: &Path, out: &Path, release: &Release) -> Result<(), String> {
    let manifest = root.join(CHARTS_DIR).join(CHART_NAME).join("Chart.yaml");
    let text = std::fs::read_to_string(&manifest).map_err(path_error(&manifest))?;
    for expected in ["version", "appVersion"].map(|key| format!("{key}: {}", release.version)) {
        if !text.lines().any(|line| line == expected) {
            return Err(format!(
                "{} is out of date: set `{expected}`",
                manifest.display()
            ));
        }
    }
    let archive = out
        .join(format!("{CHART_NAME}-{}.tgz", release.version))
        .display()
        .to_string();
    let time = format!("--mtime=@{}", release.time);
    let options = [
        "--create",
        "--format=gnu",
        "--sort=name",
        // The chart links to the alert rules, which are outside its directory.
        "--dereference",
        "--numeric-owner",
        "--owner=0",
        "--group=0",
        &time,
    ];
    let files = [
        "--use-compress-program=gzip --no-name",
        "--file",
        &archive,
        "--directory",
        CHARTS_DIR,
        CHART_NAME,
    ];
    process::run(root, &[&["tar"], &options[..], &files].concat())
}
