//! Runs the guide's examples for Spark, Flink, ClickHouse and Kafka Connect against the real engines.
//!
//! Each [`Example`] runs the introduction of its page and then its own section. It runs in its own network namespace,
//! so the commands keep the default ports that the page shows. These block types drive it:
//!
//! | Type | Action |
//! |---|---|
//! | `sh broker` | Starts Thalweg. |
//! | `sh background` | Starts a process that runs until the example ends. |
//! | `sh`, `sql` | Runs the commands, or sends the statements to ClickHouse. |
//! | `sh after-restart` | Restarts Thalweg, and then runs the commands. |
//! | `sh repeat`, `sql repeat` | Runs until it prints the `text output` block that follows. |
//! | `LANGUAGE file` | Writes the file that the comment in the first line names. |
//! | `text output` | Must equal the whole standard output of the preceding block. |

use super::fail_fast_shell_command;
use crate::scenarios::cli_commands::thalweg_binary;
use conformance::error::{ErrorContext, TestError, ensure, fail};
use conformance::external_tools::{self, engines};
use conformance::guide_code_blocks::{CodeBlock, code_blocks};
use conformance::harness::{ScenarioContext, workspace_root};
use conformance::java::FAST_STARTUP_FLAGS;
use conformance::node::BrokerKind;
use conformance::process::{
    CLIENT_DEADLINE, ChildProcess, Signal, now, poll_until, run, run_unchecked,
};
use std::ffi::OsString;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;
use test_util::TempDir;

/// The pages that this module tests.
pub(super) const PAGES: [&str; 2] = ["engines.md", "connect.md"];
/// The last section of both pages. Its blocks are fragments that cannot run, and the pages say so.
const UNTESTED_SECTION: &str = "Connect to a secured cluster";
/// The timeout for one block. Starting an engine takes minutes on a busy machine.
const BLOCK_DEADLINE: Duration = Duration::from_secs(900);
/// The pause between two runs of a `repeat` block, which leaves the CPU to the engine.
const REPEAT_INTERVAL: Duration = Duration::from_secs(2);
/// The user and group ID of `nobody`. PostgreSQL refuses to run as root.
const NOBODY: u32 = 65_534;

/// One section of a page, with the set-up of its engine.
pub(crate) struct Example {
    page: &'static str,
    section: &'static str,
    /// The manifests in `tests/conformance/peers/engines` whose versions the page must state.
    manifests: &'static [&'static str],
    /// Does what the page asks the reader to do in prose, such as installing the engine.
    install: fn(&mut Sandbox<'_>) -> Result<(), TestError>,
}

pub(crate) const SPARK: Example = Example {
    page: PAGES[0],
    section: "Spark",
    manifests: &["spark.txt"],
    install: install_spark,
};
pub(crate) const FLINK: Example = Example {
    page: PAGES[0],
    section: "Flink",
    manifests: &["flink.txt", "flink.pom.xml"],
    install: install_flink,
};
pub(crate) const CLICKHOUSE: Example = Example {
    page: PAGES[0],
    section: "ClickHouse",
    manifests: &["clickhouse.txt"],
    install: start_clickhouse,
};
pub(crate) const CONNECT_FILE: Example = Example {
    page: PAGES[1],
    section: "Copy a file",
    manifests: &["connect.pom.xml", "connect-file.pom.xml"],
    install: |sandbox| install_connect(sandbox, "connect", "connect-file"),
};
pub(crate) const DEBEZIUM: Example = Example {
    page: PAGES[1],
    section: "Capture changes with Debezium",
    manifests: &["debezium.pom.xml"],
    install: |sandbox| {
        install_connect(sandbox, "connect", "debezium")?;
        start_postgres(sandbox)
    },
};
pub(crate) const ICEBERG: Example = Example {
    page: PAGES[1],
    section: "Write to an Iceberg table",
    manifests: &["connect-4.3.pom.xml", "iceberg.pom.xml", "iceberg.txt"],
    install: |sandbox| {
        sandbox.path.insert(0, engines::python_bin_dir("iceberg")?);
        install_connect(sandbox, "connect-4.3", "iceberg")
    },
};
const EXAMPLES: [Example; 6] = [SPARK, FLINK, CLICKHOUSE, CONNECT_FILE, DEBEZIUM, ICEBERG];

impl Example {
    /// Runs the example's blocks in order.
    pub(crate) fn run(&self, ctx: &ScenarioContext<'_>) -> Result<(), TestError> {
        if ctx.harness.target == BrokerKind::Kafka {
            return Err(TestError::Skipped(
                "the guide only applies to Thalweg".to_owned(),
            ));
        }
        let mut sandbox = Sandbox::new(ctx)?;
        (self.install)(&mut sandbox)?;
        for (location, step) in self.steps()? {
            sandbox
                .run_step(&step)
                .map_err(|error| error.context(location))?;
        }
        sandbox.stop()
    }

    /// Returns the steps of the page's introduction and the example's section, each with its location in the page.
    fn steps(&self) -> Result<Vec<(String, Step)>, TestError> {
        let mut blocks = code_blocks(self.page)?;
        blocks.retain(|block| block.section.is_empty() || block.section == self.section);
        let mut blocks = blocks.into_iter().peekable();
        let mut steps = Vec::new();
        while let Some(block) = blocks.next() {
            let output = blocks
                .next_if(|next| next.info_string == "text output")
                .map(|output| output.text);
            let step =
                Step::parse(&block, output).map_err(|error| error.context(&block.location))?;
            steps.push((block.location, step));
        }
        let ends_with_output = matches!(
            steps.last(),
            Some((
                _,
                Step::Repeat { .. }
                    | Step::Run {
                        output: Some(_),
                        ..
                    }
            ))
        );
        ensure(ends_with_output, || {
            format!("{}: `{}` must end with its output", self.page, self.section)
        })?;
        Ok(steps)
    }
}

/// Checks, without running an engine, that every block of the pages belongs to an example that can run it, and that the
/// pages state the versions that the examples install.
pub(super) fn check_pages() -> Result<(), TestError> {
    for page in PAGES {
        for block in code_blocks(page)? {
            let is_tested = EXAMPLES
                .iter()
                .any(|example| example.page == page && example.section == block.section);
            let is_fragment =
                block.section == UNTESTED_SECTION && !block.info_string.starts_with("sh");
            ensure(block.section.is_empty() || is_tested || is_fragment, || {
                format!(
                    "{}: no test runs the section `{}`",
                    block.location, block.section
                )
            })?;
        }
    }
    for example in EXAMPLES {
        example.steps()?;
        let page = read(&workspace_root().join("docs/book").join(example.page))?;
        for name in example.manifests {
            for version in read(&engines::manifest(name))?
                .lines()
                .filter_map(pinned_version)
            {
                ensure(page.contains(version), || {
                    format!("{} omits version {version} from {name}", example.page)
                })?;
            }
        }
    }
    Ok(())
}

/// Returns the version that a line of a requirements file or pom pins. Ignores the pom's own version and the logger.
fn pinned_version(line: &str) -> Option<&str> {
    if line.contains("thalweg.conformance") || line.contains("log4j") {
        return None;
    }
    let (_, rest) = line
        .split_once("==")
        .or_else(|| line.split_once("<version>"))?;
    rest.split('<').next()
}

fn read(path: &Path) -> Result<String, TestError> {
    std::fs::read_to_string(path).context(path.display())
}

/// The action for one code block. The module's documentation lists the block types.
enum Step {
    StartBroker(String),
    StartBackground(String),
    WriteFile {
        name: String,
        text: String,
    },
    Run {
        restart_first: bool,
        script: String,
        output: Option<String>,
    },
    Repeat {
        script: String,
        output: String,
    },
}

impl Step {
    /// Parses a block, given the `text output` block that follows it, if any.
    fn parse(block: &CodeBlock, output: Option<String>) -> Result<Step, TestError> {
        let (language, mode) = block
            .info_string
            .split_once(' ')
            .unwrap_or((&block.info_string, ""));
        let text = block.text.clone();
        let script = match language {
            "sql" => format!(
                "curl -sS --fail-with-body --data-binary @- 127.0.0.1:8123 <<'END'\n{text}END\n"
            ),
            _ => text.clone(),
        };
        match (language, mode, output) {
            ("sh", "broker", None) => Ok(Step::StartBroker(script)),
            ("sh", "background", None) => Ok(Step::StartBackground(script)),
            ("sh" | "sql", "", output) => Ok(Step::Run {
                restart_first: false,
                script,
                output,
            }),
            ("sh", "after-restart", output) => Ok(Step::Run {
                restart_first: true,
                script,
                output,
            }),
            ("sh" | "sql", "repeat", Some(output)) => Ok(Step::Repeat { script, output }),
            (_, "file", None) => match text.lines().next().and_then(|line| line.split_once(' ')) {
                Some(("#" | "--", name)) => Ok(Step::WriteFile {
                    name: name.to_owned(),
                    text: text.clone(),
                }),
                _ => fail("the first line must be a comment with the file name"),
            },
            (_, _, Some(_)) => fail(format!(
                "no test handles blocks of kind `{}` with output",
                block.info_string
            )),
            (_, _, None) => fail(format!(
                "no test handles blocks of kind `{}` without output",
                block.info_string
            )),
        }
    }
}

/// The reader's machine: a directory, environment variables and a network namespace with only a loopback interface.
struct Sandbox<'s> {
    ctx: &'s ScenarioContext<'s>,
    /// An idle process that keeps the network namespace alive.
    namespace: ChildProcess,
    /// The directories of `PATH`.
    path: Vec<PathBuf>,
    env: Vec<(&'static str, OsString)>,
    /// Thalweg, with the command that started it.
    broker: Option<(ChildProcess, String)>,
    engines: Vec<ChildProcess>,
    /// PostgreSQL and its data directory, which is outside the workspace so that `nobody` can reach it.
    postgres: Option<(ChildProcess, TempDir)>,
}

impl<'s> Sandbox<'s> {
    fn new(ctx: &'s ScenarioContext<'s>) -> Result<Sandbox<'s>, TestError> {
        external_tools::ensure_network_tools()?;
        let mut unshare = Command::new("unshare");
        unshare.args([
            "--net",
            "sh",
            "-c",
            "ip link set lo up && echo ready && exec tail -f /dev/null",
        ]);
        let namespace = ChildProcess::start(&mut unshare, &ctx.path("namespace.log"))?;
        await_text(&namespace, "ready").map_err(|error| {
            TestError::Skipped(format!(
                "cannot create a network namespace (needs root): {error:?}"
            ))
        })?;
        let bin = ctx.path("bin");
        std::fs::create_dir(&bin).context(bin.display())?;
        let exe =
            std::path::absolute(thalweg_binary(ctx)?).context("resolving the binary's path")?;
        std::os::unix::fs::symlink(exe, bin.join("thalweg")).context("thalweg")?;
        let mut path = vec![bin];
        path.extend(std::env::split_paths(
            &std::env::var_os("PATH").unwrap_or_default(),
        ));
        let java_options = format!(
            "{} -Duser.home={}",
            FAST_STARTUP_FLAGS.join(" "),
            ctx.dir.display()
        );
        let env = vec![
            ("HOME", ctx.dir.clone().into()),
            ("JAVA_TOOL_OPTIONS", java_options.into()),
        ];
        Ok(Sandbox {
            ctx,
            namespace,
            path,
            env,
            broker: None,
            engines: Vec::new(),
            postgres: None,
        })
    }

    /// Returns a command that runs `script` in the sandbox.
    fn shell(&self, script: &str) -> Result<Command, TestError> {
        let shell = fail_fast_shell_command(script);
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", self.namespace.pid()));
        command
            .arg(shell.get_program())
            .args(shell.get_args())
            .current_dir(&self.ctx.dir);
        let path = std::env::join_paths(&self.path)
            .map_err(|error| TestError::Failed(format!("PATH: {error}")))?;
        command.env("PATH", path).envs(self.env.iter().cloned());
        Ok(command)
    }

    fn spawn(&self, command_line: &str, log: &str) -> Result<ChildProcess, TestError> {
        ChildProcess::start(
            &mut self.shell(&format!("exec {command_line}"))?,
            &self.ctx.path(log),
        )
    }

    fn write_file(&self, name: &str, text: &str) -> Result<(), TestError> {
        std::fs::write(self.ctx.path(name), text).context(name)
    }

    fn run_step(&mut self, step: &Step) -> Result<(), TestError> {
        match step {
            Step::StartBroker(command_line) => self.start_broker(command_line),
            Step::StartBackground(command_line) => {
                self.engines.push(self.spawn(command_line, "engine.log")?);
                Ok(())
            }
            Step::WriteFile { name, text } => self.write_file(name, text),
            Step::Run {
                restart_first,
                script,
                output,
            } => {
                if *restart_first {
                    let command_line = self.stop_broker()?;
                    self.start_broker(&command_line)?;
                }
                let actual = run(&mut self.shell(script)?, BLOCK_DEADLINE)?.stdout_text();
                ensure(
                    output
                        .as_ref()
                        .is_none_or(|shown| shown.trim_end() == actual.trim_end()),
                    || format!("the output differs from the guide:\n{actual}"),
                )
            }
            Step::Repeat { script, output } => self.repeat_until(script, output),
        }
    }

    /// Runs `script` until it succeeds and prints `expected`. Fails early if a background process exits.
    fn repeat_until(&self, script: &str, expected: &str) -> Result<(), TestError> {
        let (mut next_run, mut last) = (now(), String::new());
        let attempt = || {
            if now() < next_run {
                return Ok(None);
            }
            let mut processes = self
                .engines
                .iter()
                .chain(self.broker.iter().map(|(broker, _)| broker));
            if let Some(exited) = processes.find(|process| process.has_exited()) {
                return fail(format!(
                    "a process exited: {}",
                    conformance::process::last_lines(&exited.output_text())
                ));
            }
            let output = run_unchecked(&mut self.shell(script)?, CLIENT_DEADLINE)?;
            let actual = output.stdout_text();
            (next_run, last) = (
                now() + REPEAT_INTERVAL,
                format!("{actual}{}", output.stderr),
            );
            Ok((output.status.success() && actual.trim_end() == expected.trim_end()).then_some(()))
        };
        poll_until(
            BLOCK_DEADLINE,
            || "the output still differs from the guide".to_owned(),
            attempt,
        )
        .map_err(|error| error.context(format!("last output:\n{last}")))
    }

    fn start_broker(&mut self, command_line: &str) -> Result<(), TestError> {
        self.broker = Some((
            self.spawn(command_line, "thalweg.log")?,
            command_line.to_owned(),
        ));
        self.repeat_until(
            "thalweg topic list > /dev/null && curl -sf 127.0.0.1:8081/subjects > /dev/null",
            "",
        )
    }

    /// Stops Thalweg as Ctrl-C does, and returns the command that started it.
    fn stop_broker(&mut self) -> Result<String, TestError> {
        let Some((broker, command_line)) = self.broker.take() else {
            return fail("the page has not started Thalweg");
        };
        let status = broker.terminate_with(Signal::INT, CLIENT_DEADLINE)?;
        ensure(status.success(), || format!("Thalweg exited with {status}"))?;
        Ok(command_line)
    }

    fn stop(mut self) -> Result<(), TestError> {
        self.engines.drain(..).try_for_each(ChildProcess::kill)?;
        if let Some((postgres, _data)) = self.postgres.take() {
            postgres.terminate_with(Signal::QUIT, CLIENT_DEADLINE)?;
        }
        self.stop_broker().map(drop)
    }
}

fn await_text(process: &ChildProcess, text: &str) -> Result<(), TestError> {
    process.await_line(CLIENT_DEADLINE, |line| line.contains(text).then_some(()))
}

fn install_spark(sandbox: &mut Sandbox<'_>) -> Result<(), TestError> {
    sandbox.path.insert(0, engines::python_bin_dir("spark")?);
    let packages = engines::spark_package_cache()?;
    let defaults = format!(
        "spark.master local[1]\nspark.ui.enabled false\nspark.jars.ivy {}\n",
        packages.display()
    );
    sandbox.env.extend([
        ("SPARK_CONF_DIR", sandbox.ctx.dir.clone().into()),
        ("SPARK_LOCAL_IP", "127.0.0.1".into()),
    ]);
    sandbox.write_file("spark-defaults.conf", &defaults)
}

fn install_flink(sandbox: &mut Sandbox<'_>) -> Result<(), TestError> {
    let home = engines::flink_home()?;
    sandbox.path.insert(0, home.join("bin"));
    sandbox.env.extend([
        ("FLINK_HOME", home.into()),
        ("FLINK_LOG_DIR", sandbox.ctx.dir.clone().into()),
    ]);
    let link = format!("ln -s '{}'/*.jar .", engines::jars("flink")?.display());
    run(&mut sandbox.shell(&link)?, CLIENT_DEADLINE).map(drop)
}

fn start_clickhouse(sandbox: &mut Sandbox<'_>) -> Result<(), TestError> {
    sandbox
        .path
        .insert(0, engines::python_bin_dir("clickhouse")?);
    let server = sandbox.spawn(
        &format!("python3 '{}'", engines::manifest("clickhouse.py").display()),
        "engine.log",
    )?;
    await_text(&server, "ready")?;
    sandbox.engines.push(server);
    Ok(())
}

/// Installs a Connect worker with one plugin, each from the pom of that name. Kafka's scripts are not on Maven
/// Central, so this writes a `connect-distributed.sh` that starts the same class.
fn install_connect(sandbox: &mut Sandbox<'_>, worker: &str, plugin: &str) -> Result<(), TestError> {
    external_tools::debian_binary("jq", "--version")?;
    let script = format!(
        "#!/bin/sh\nexec java -Xmx512m '-Dlog4j2.configurationFile={}' -cp '{}/*' \
         org.apache.kafka.connect.cli.ConnectDistributed \"$@\"\n",
        engines::manifest("log4j2.properties").display(),
        engines::jars(worker)?.display(),
    );
    let name = "bin/connect-distributed.sh";
    sandbox.write_file(name, &script)?;
    std::fs::set_permissions(sandbox.ctx.path(name), PermissionsExt::from_mode(0o755))
        .context(name)?;
    let plugins = sandbox.ctx.path("plugins");
    std::fs::create_dir(&plugins).context(plugins.display())?;
    std::os::unix::fs::symlink(engines::jars(plugin)?, plugins.join(plugin)).context(plugin)
}

fn start_postgres(sandbox: &mut Sandbox<'_>) -> Result<(), TestError> {
    sandbox
        .path
        .insert(0, external_tools::postgres_server_dir()?);
    let data = TempDir::new("debezium-postgres");
    std::os::unix::fs::chown(&*data, Some(NOBODY), Some(NOBODY)).context(data.display())?;
    let as_nobody = format!(
        "setpriv --reuid={NOBODY} --regid={NOBODY} --clear-groups env -C '{}'",
        data.display()
    );
    let initdb = format!(
        "{as_nobody} initdb --no-sync --auth=trust --username=postgres --encoding=UTF8 --locale=C data"
    );
    run(&mut sandbox.shell(&initdb)?, CLIENT_DEADLINE)?;
    let serve =
        format!("{as_nobody} postgres -D data -c wal_level=logical -c unix_socket_directories=");
    let postgres = sandbox.spawn(&serve, "postgres.log")?;
    await_text(&postgres, "ready to accept connections")?;
    sandbox.postgres = Some((postgres, data));
    Ok(())
}
