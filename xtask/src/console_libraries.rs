//! `cargo xtask console-libraries`: regenerates the web console's third-party assets from their pinned npm packages.
//! This is the only task around the console that needs Node.js outside the tests.

use crate::process;
use std::path::Path;

const LIBRARIES_DIR: &str = "crates/services/console/libraries";

pub(crate) fn run(root: &Path) -> Result<(), String> {
    let dir = root.join(LIBRARIES_DIR);
    process::run(
        &dir,
        &["npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund"],
    )?;
    process::run(&dir, &["node", "bundle.mjs"])
}
