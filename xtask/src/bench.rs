//! `cargo xtask bench`: builds the node as it is released and the loads, and measures; `bench/README.md` says what.
//!
//! The gate counts instructions of a quicker build, the one that the conformance tests use, so that CI builds it once.

use crate::process;
use crate::steps::Steps;
use crate::suite::{self, FAST_PROFILE, PROFILE, built};
use std::path::Path;

/// The profile of the packages that users install.
const RELEASE: &str = "dist";

/// Builds, then hands the arguments to `bench`.
pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    let counts = args.iter().any(|arg| arg == "--gate");
    let measures = !args.iter().any(|arg| arg == "--list" || arg == "--page");
    let command = if counts {
        suite::build(&Steps::new(root))?;
        command(root, PROFILE, PROFILE)
    } else {
        process::run(root, &["cargo", "build", "--profile", FAST_PROFILE, "--package", "bench"])?;
        if measures {
            process::run(root, &["cargo", "build", "--profile", RELEASE])?;
        }
        command(root, FAST_PROFILE, RELEASE)
    };
    let args = command.iter().chain(args).map(String::as_str);
    process::run(root, &args.collect::<Vec<_>>())
}

/// Compares what a request costs with what it did cost, after [`suite::build`].
pub(crate) fn gate(steps: &Steps<'_>) {
    let command = command(steps.root, PROFILE, PROFILE);
    steps.test("gate", &command.iter().map(String::as_str).chain(["--gate"]).collect::<Vec<_>>());
}

/// The load tool and the node that it starts, each by its profile. The environment may name another node.
fn command(root: &Path, load_profile: &str, node_profile: &str) -> [String; 3] {
    let node = std::env::var("THALWEG_CONFORMANCE_BINARY")
        .unwrap_or_else(|_| built(root, node_profile, "thalweg").display().to_string());
    let program = built(root, load_profile, "bench").display().to_string();
    ["env".to_owned(), format!("THALWEG_CONFORMANCE_BINARY={node}"), program]
}
