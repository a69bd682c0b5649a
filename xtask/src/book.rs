//! `cargo xtask book`: regenerates the reference pages, builds the guide with mdBook into `target/book`, and checks its
//! links.

mod links;

use crate::process;
use crate::steps::StepRunner;
use conformance::external_tools;
use std::path::Path;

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
    let mdbook = external_tools::conda_binaries("mdbook")?.join("mdbook");
    steps.run("guide", &[&mdbook.display().to_string(), "build", "docs"])?;

    let broken = links::find_broken(&steps.root.join(OUT_DIR))?;
    if broken.is_empty() {
        Ok(())
    } else {
        Err(format!("broken links in the guide:\n{}", broken.join("\n")))
    }
}
