//! Builds the test broker packages from the executable under test, and follows the guide's testing page with each of
//! them in an empty project.

use super::cli_commands::thalweg_binary;
use conformance::error::{ErrorContext, TestError, fail};
use conformance::external_tools;
use conformance::guide_code_blocks::{CodeBlock, NumberMatching, check_output, code_blocks};
use conformance::harness::{ScenarioContext, workspace_root};
use conformance::process::{CLIENT_DEADLINE, run};
use std::path::{Path, PathBuf};
use std::process::Command;

pub(super) const PAGE: &str = "testing.md";
const IS_ARM: bool = cfg!(target_arch = "aarch64");

/// A directory in which a reader of the guide works.
struct Project {
    dir: PathBuf,
    environment: Vec<(&'static str, String)>,
}

pub(super) fn packages_work_as_the_guide_shows(ctx: &ScenarioContext<'_>) -> Result<(), TestError> {
    let exe = std::path::absolute(thalweg_binary(ctx)?).context("resolving the binary's path")?;
    build_packages(&exe, &ctx.path("thalweg/target/package"))?;
    let (python, node, rust) = (
        python_project(ctx)?,
        node_project(ctx)?,
        rust_project(ctx, &exe)?,
    );
    let mut output = String::new();
    for CodeBlock {
        location,
        info_string,
        text,
        ..
    } in code_blocks(PAGE)?
    {
        let mut shell =
            |project: &Project| project.run_shell(&text).map(|printed| output = printed);
        let outcome = match info_string.as_str() {
            "sh pip" => shell(&python),
            "sh npm" => shell(&node),
            "sh cargo" | "sh" => shell(&rust),
            "python" => python.write("test_orders.py", &text),
            "js" => node.write("orders.test.mjs", &text),
            "rust" => rust.write("tests/orders.rs", &text),
            "text output" => check_output(&text, &output, NumberMatching::Exact),
            "text output varies" => check_output(&text, &output, NumberMatching::Any),
            other => fail(format!("no test handles blocks of kind `{other}`")),
        };
        outcome.map_err(|error| error.context(&location))?;
    }
    let checks = external_tools::manifests_dir().join("test_broker_checks.py");
    python.write(
        "test_checks.py",
        &std::fs::read_to_string(&checks).context(checks.display())?,
    )?;
    python
        .run_shell("python -m pytest -q --strict-markers --tb=line test_checks.py")
        .map(drop)
}

/// Builds the packages as `cargo xtask package` does, but without compression.
fn build_packages(exe: &Path, out: &Path) -> Result<(), TestError> {
    let mut command = Command::new(external_tools::system_python()?);
    command
        .current_dir(workspace_root())
        .arg("packaging/test-broker/build.py")
        .arg("--executable")
        .arg(exe);
    command.args([
        "--architecture",
        if IS_ARM { "arm64" } else { "amd64" },
        "--version",
        env!("CARGO_PKG_VERSION"),
    ]);
    command
        .args(["--license", "LICENSE", "--compression-level", "0", "--out"])
        .arg(out);
    run(&mut command, CLIENT_DEADLINE).map(drop)
}

/// Creates a new virtual environment, which borrows pip, pytest and the client from the harness's own.
fn python_project(ctx: &ScenarioContext<'_>) -> Result<Project, TestError> {
    let python = external_tools::python_with_clients()?;
    let find_packages = ["-c", "import site; print(site.getsitepackages()[0])"];
    let packages = run(Command::new(&python).args(find_packages), CLIENT_DEADLINE)?.stdout_text();
    let venv = ctx.path("python/venv");
    run(
        Command::new(&python)
            .args(["-m", "venv", "--without-pip"])
            .arg(&venv),
        CLIENT_DEADLINE,
    )?;
    let environment = [
        ("PATH", path_with(&venv.join("bin"))),
        ("PYTHONPATH", packages.trim().to_owned()),
        ("PIP_DISABLE_PIP_VERSION_CHECK", "1".to_owned()),
    ];
    Project::new(ctx, "python", &environment)
}

/// Creates an npm project, whose parent directory provides the client.
fn node_project(ctx: &ScenarioContext<'_>) -> Result<Project, TestError> {
    let modules =
        external_tools::nodejs_client_script("kafkajs.mjs")?.with_file_name("node_modules");
    std::os::unix::fs::symlink(&modules, ctx.path("node_modules")).context(modules.display())?;
    let cache = ctx.path("npm-cache").display().to_string();
    let project = Project::new(
        ctx,
        "node",
        &[
            ("npm_config_offline", "true".to_owned()),
            ("npm_config_cache", cache),
        ],
    )?;
    project.write("package.json", "{}")?;
    Ok(project)
}

/// Creates a Cargo project with the workspace's dependency versions, and with `thalweg` on the `PATH`.
fn rust_project(ctx: &ScenarioContext<'_>, exe: &Path) -> Result<Project, TestError> {
    external_tools::kcat_binary()?;
    let environment = [
        ("PATH", path_with(exe.parent().unwrap_or(exe))),
        (
            "CARGO_TARGET_DIR",
            ctx.path("rust/target").display().to_string(),
        ),
        ("CARGO_NET_OFFLINE", "true".to_owned()),
        ("CARGO_PROFILE_DEV_DEBUG", "false".to_owned()),
    ];
    let project = Project::new(ctx, "rust", &environment)?;
    project.write(
        "Cargo.toml",
        "[package]\nname = \"shop\"\nedition = \"2024\"\n\n[workspace]\n",
    )?;
    project.write("src/lib.rs", "")?;
    std::fs::copy(
        workspace_root().join("Cargo.lock"),
        project.dir.join("Cargo.lock"),
    )
    .context("Cargo.lock")?;
    Ok(project)
}

fn path_with(dir: &Path) -> String {
    format!(
        "{}:{}",
        dir.display(),
        std::env::var("PATH").unwrap_or_default()
    )
}

impl Project {
    fn new(
        ctx: &ScenarioContext<'_>,
        name: &str,
        environment: &[(&'static str, String)],
    ) -> Result<Self, TestError> {
        let dir = ctx.path(name);
        std::fs::create_dir_all(&dir).context(dir.display())?;
        Ok(Project {
            dir,
            environment: environment.to_vec(),
        })
    }

    fn write(&self, name: &str, text: &str) -> Result<(), TestError> {
        let path = self.dir.join(name);
        std::fs::create_dir_all(path.with_file_name(""))
            .and_then(|()| std::fs::write(&path, text))
            .context(name)
    }

    /// Runs commands of the guide, and returns their standard output.
    fn run_shell(&self, text: &str) -> Result<String, TestError> {
        let text = if IS_ARM {
            text.replace("x86_64", "aarch64").replace("x64", "arm64")
        } else {
            text.to_owned()
        };
        let mut command = Command::new("bash");
        command
            .args(["-euo", "pipefail", "-c", &text])
            .current_dir(&self.dir);
        command
            .env_remove("THALWEG_EXECUTABLE")
            .env("TMPDIR", &self.dir)
            .envs(self.environment.iter().cloned());
        Ok(run(&mut command, CLIENT_DEADLINE)?.stdout_text())
    }
}
