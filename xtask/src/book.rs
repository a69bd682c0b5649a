//! `cargo xtask book`: regenerates the reference pages, builds the guide with mdBook into `target/book`, and checks its
//! links.

mod links;

use crate::process;
use crate::steps::StepRunner;
use std::path::Path;

const MDBOOK_VERSION: &str = "0.5.2";
/// The directory where mdBook is cached between runs, relative to the workspace root.
const MDBOOK_DIR: &str = "target/tools/mdbook";
/// The `build-dir` of `docs/book.toml`, relative to the workspace root.
const OUT_DIR: &str = "target/book";
const CLI_REFERENCE: &str = "docs/book/cli.md";

/// Regenerates the configuration, metrics and CLI references, and then builds the guide.
pub(crate) fn run(root: &Path) -> Result<(), String> {
    process::run(root, &["cargo", "run", "--quiet", "--package", "book"])?;
    let reference = process::run_for_stdout(
        root,
        &["cargo", "run", "--quiet", "--", "man", "--markdown"],
    )?;
    std::fs::write(root.join(CLI_REFERENCE), reference)
        .map_err(|error| format!("{CLI_REFERENCE}: {error}"))?;
    build(&StepRunner::new(root))?;
    println!("open {OUT_DIR}/index.html to read the guide");
    Ok(())
}

/// Builds the guide. Fails if a link points to a page, image or heading that does not exist in the built guide.
pub(crate) fn build(steps: &StepRunner<'_>) -> Result<(), String> {
    steps.run("guide", &[&ensure_mdbook(steps)?, "build", "docs"])?;
    let broken = links::find_broken(&steps.root.join(OUT_DIR))?;
    if broken.is_empty() {
        Ok(())
    } else {
        Err(format!("broken links in the guide:\n{}", broken.join("\n")))
    }
}

/// Returns the path of mdBook, installing it if needed. It is installed from conda-forge if micromamba is available,
/// which takes seconds, or else from source, which takes minutes.
fn ensure_mdbook(steps: &StepRunner<'_>) -> Result<String, String> {
    let dir = steps.root.join(MDBOOK_DIR).display().to_string();
    let binary = format!("{dir}/bin/mdbook");
    if process::succeeds(steps.root, &[&binary, "--version"]) {
        return Ok(binary);
    }
    let package = format!("mdbook={MDBOOK_VERSION}");
    let prebuilt = [
        "micromamba",
        "create",
        "--yes",
        "--prefix",
        &dir,
        "--channel",
        "conda-forge",
        &package,
    ];
    if !process::succeeds(steps.root, &prebuilt) {
        let install = [
            "cargo", "install", "--quiet", "--locked", "--debug", "--root", &dir,
        ];
        let mdbook = [
            "--no-default-features",
            "--features",
            "search",
            "--version",
            MDBOOK_VERSION,
            "mdbook",
        ];
        steps.run("building mdBook", &[&install[..], &mdbook].concat())?;
    }
    Ok(binary)
}
