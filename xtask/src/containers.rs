//! `cargo xtask containers [--images DIR] [NAME..]`: runs the container images with Podman, Docker Compose and
//! Testcontainers. Needs root. The names select the checks that contain them.
//!
//! Without `--images`, the images are built from the test build, or from the node in `THALWEG_CONFORMANCE_BINARY`. Pass
//! `--images target/package` to test those of `cargo xtask package`.

use crate::steps::StepRunner;
use crate::{builds, package};
use conformance::external_tools::containers::{install, scripts_dir};
use conformance::guide_code_blocks::{NumberMatching, check_output, code_blocks};
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The checks in `checks.sh`, and the guide's page.
const CHECKS: [&str; 18] = [
    "no_variables",
    "bitnami_volume",
    "bitnami_security",
    "zookeeper_one_broker",
    "zookeeper_two_brokers",
    "zookeeper_start_script",
    "zookeeper_data",
    "any_user",
    "tls_secrets",
    "minimal_image",
    "apache_one_node",
    "apache_three_nodes",
    "shipped_one_node",
    "shipped_three_nodes",
    "testcontainers_java",
    "testcontainers_python",
    "testcontainers_node",
    GUIDE_CHECK,
];
const GUIDE_CHECK: &str = "guide";
const GUIDE_PAGE: &str = "docker-compose.md";
/// The type of the guide's code blocks that need a container engine.
const GUIDE_BLOCK_TYPE: &str = "sh docker";

/// The directory for the images and the engine's files, relative to the workspace root.
const WORK_DIR: &str = "target/containers";
const CHECK_TIMEOUT_SECONDS: &str = "900";

pub(crate) fn run(root: &Path, args: &[String]) -> Result<(), String> {
    let (images, names) = match args {
        [flag, dir, names @ ..] if flag == "--images" => (Some(root.join(dir)), names),
        names => (None, names),
    };
    let is_selected =
        |check: &&str| names.is_empty() || names.iter().any(|name| check.contains(name.as_str()));
    let selected: Vec<&str> = CHECKS.into_iter().filter(is_selected).collect();
    if selected.is_empty() {
        return Err(format!(
            "no check matches {names:?}: the checks are {}",
            CHECKS.join(", ")
        ));
    }
    let tools = install()?;
    let images = images.map_or_else(|| build_images(root), Ok)?;
    let mut failed = Vec::new();
    for name in selected {
        let dir = root.join(WORK_DIR).join(name);
        let engine = Engine::create(root, &dir, &images, &tools)
            .map_err(|error| format!("{name}: {error}"))?;
        let checks = scripts_dir().join("checks.sh").display().to_string();
        match if name == GUIDE_CHECK {
            engine.run_guide()
        } else {
            engine.run(&[&checks, name]).map(drop)
        } {
            Ok(()) => {
                println!("test {name} ... ok");
                std::fs::remove_dir_all(&dir)
                    .map_err(|error| format!("{}: {error}", dir.display()))?;
            }
            Err(reason) => {
                println!(
                    "test {name} ... FAILED; its files are in {}\n{reason}",
                    dir.display()
                );
                failed.push(name);
            }
        }
    }
    if failed.is_empty() {
        Ok(())
    } else {
        Err(format!("these checks failed: {}", failed.join(", ")))
    }
}

fn build_images(root: &Path) -> Result<PathBuf, String> {
    let node = builds::node_under_test(&StepRunner::new(root))?;
    let images = root.join(WORK_DIR).join("images");

    let from = node.with_file_name("").display().to_string();
    let to = images.display().to_string();
    package::run(
        root,
        &["--images-only", "--executables", &from, "--out", &to].map(str::to_owned),
    )?;
    Ok(images)
}

/// A container engine with no images or containers, in namespaces of its own.
struct Engine<'a> {
    dir: &'a Path,
    tools: &'a [(&'static str, PathBuf)],
}

impl<'a> Engine<'a> {
    /// Creates the engine's directory, in which `packaging` and `target/package` are where the guide expects them.
    fn create(
        root: &Path,
        dir: &'a Path,
        images: &Path,
        tools: &'a [(&'static str, PathBuf)],
    ) -> std::io::Result<Self> {
        if dir.exists() {
            std::fs::remove_dir_all(dir)?;
        }
        std::fs::create_dir_all(dir.join("target"))?;
        symlink(root.join("packaging"), dir.join("packaging"))?;
        symlink(images, dir.join("target/package"))?;
        Ok(Engine { dir, tools })
    }

    /// Runs a command and returns its standard output.
    fn run(&self, args: &[&str]) -> Result<String, String> {
        let mut command = Command::new("unshare");
        command.args([
            "--net",
            "--mount",
            "--pid",
            "--fork",
            "--mount-proc",
            "--kill-child",
            "bash",
        ]);
        command
            .arg(scripts_dir().join("engine.sh"))
            .args(["timeout", CHECK_TIMEOUT_SECONDS])
            .args(args);
        let output = command
            .envs(self.tools.iter().cloned())
            .current_dir(self.dir)
            .output();
        let output = output.map_err(|error| format!("cannot run unshare: {error}"))?;
        let [stdout, stderr] =
            [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        if output.status.success() {
            Ok(stdout.into_owned())
        } else {
            Err(format!("{stdout}{stderr}"))
        }
    }

    /// Runs the commands of the guide's page as one script, and checks the output that the page shows.
    fn run_guide(&self) -> Result<(), String> {
        let blocks = code_blocks(GUIDE_PAGE).map_err(|error| format!("{error:?}"))?;
        let text_of = |kind: &str| -> String {
            blocks
                .iter()
                .filter(|block| block.info_string == kind)
                .map(|block| block.text.as_str())
                .collect()
        };
        let output = self.run(&["bash", "-euo", "pipefail", "-c", &text_of(GUIDE_BLOCK_TYPE)])?;
        check_output(&text_of("text output"), &output, NumberMatching::Exact)
            .map_err(|error| format!("{error:?}"))
    }
}
