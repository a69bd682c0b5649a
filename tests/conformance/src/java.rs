//! Runs Kafka's Java clients and tools in one JVM that lives for the whole run (see `java/Peer.java`).
//! Commands and responses are numbered, and the JVM's stdout carries only responses. If anything else appears on
//! stdout, the harness kills the JVM immediately. If it kept running, each later command could receive the previous
//! command's response, and unrelated tests would fail.

use crate::error::{ErrorContext, TestError, ensure, fail};
use crate::external_tools;
use crate::process::{CLIENT_DEADLINE, kill, last_lines, run};
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, sync_channel};
use std::time::Duration;

/// The maximum size in bytes of a response from the JVM. No tool prints this much, so a larger size means that the
/// response is malformed.
const MAX_RESPONSE_BYTES: usize = 256 << 20;
/// The number of stack trace lines shown in a message.
const MAX_STACK_FRAMES: usize = 20;

/// The output of a tool, and the status it would have exited with.
#[derive(Debug)]
pub struct ToolOutput {
    command_id: u64,
    /// The exit code; 0 for success.
    pub code: i32,
    /// The output printed to stdout.
    pub stdout: String,
    /// The output printed or logged to stderr.
    pub stderr: String,
}

/// The running JVM.
pub struct JvmProcess {
    child: Child,
    command_stdin: ChildStdin,
    responses: Receiver<std::io::Result<ToolOutput>>,
    /// The sequence number of the last command.
    last_command_id: u64,
    log: PathBuf,
}

/// Flags for fast JVM startup. No scenario runs long enough to benefit from the C2 compiler.
pub const FAST_STARTUP_FLAGS: &[&str] = &[
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
    "-Xshare:auto",
];
/// The flags that kafka-server-start.sh and kafka-run-class.sh of 4.4 give a broker.
pub const KAFKA_FLAGS: &[&str] = &[
    "-Xms1G",
    "-Xmx1G",
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-XX:MaxInlineLevel=15",
    "-Djava.awt.headless=true",
];
/// Flags for consistent output on every machine: tools format numbers and dates as the tests expect, and the JVM itself
/// writes nothing to stdout, which carries the responses.
const COMMON_JVM_FLAGS: [&str; 6] = [
    "-Duser.language=en",
    "-Duser.country=US",
    "-Duser.timezone=UTC",
    "-XX:+DisplayVMOutputToStderr",
    "-Xlog:disable",
    "-Xlog:all=warning:stderr",
];

/// Builds a `java` command that logs to stderr, with `classes` ahead of Kafka's jars on the class path.
pub fn java_command(jars: &Path, classes: Option<&Path>, flags: &[&str]) -> Command {
    let mut path = classes
        .map(|dir| format!("{}:", dir.display()))
        .unwrap_or_default();
    path.push_str(&jars.join("*").display().to_string());
    let mut command = Command::new("java");
    command
        .args(flags)
        .args(COMMON_JVM_FLAGS)
        .arg("-cp")
        .arg(path);
    command.arg(format!(
        "-Dlog4j2.configurationFile={}",
        external_tools::manifests_dir()
            .join("log4j2.yaml")
            .display()
    ));
    command
}

impl JvmProcess {
    /// Starts the JVM, with its log output appended to `log`.
    pub fn start(log: &Path) -> Result<JvmProcess, TestError> {
        let jars = external_tools::kafka_jars()?;
        let classes = external_tools::java_peer(&jars)?;
        let stderr = File::options()
            .create(true)
            .append(true)
            .open(log)
            .context(log.display())?;
        // The main class comes last, after the JVM flags.
        let mut command = java_command(
            &jars,
            Some(&classes),
            &[FAST_STARTUP_FLAGS, &["-Xmx512m"]].concat(),
        );
        command
            .arg("Peer")
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(stderr);
        let mut child = command.spawn().context("starting java")?;
        let (Some(command_stdin), Some(stdout)) = (child.stdin.take(), child.stdout.take()) else {
            return fail("java was started without pipes");
        };
        let (send, responses) = sync_channel(1);
        std::thread::Builder::new()
            .name("java".to_owned())
            .spawn(move || {
                let mut from = BufReader::new(stdout);
                while let Some(response) = read_response(&mut from).transpose() {
                    let is_last = response.is_err();
                    if send.send(response).is_err() || is_last {
                        return;
                    }
                }
            })
            .context("starting a thread")?;
        Ok(JvmProcess {
            child,
            command_stdin,
            responses,
            last_command_id: 0,
            log: log.to_owned(),
        })
    }

    /// Runs a command and returns its response, regardless of exit code. Kills the JVM and fails if no matching
    /// response arrives within `deadline`.
    pub fn run_command(
        &mut self,
        words: &[&str],
        deadline: Duration,
    ) -> Result<ToolOutput, TestError> {
        let line = words
            .iter()
            .map(|word| url_encode(word))
            .collect::<Vec<_>>()
            .join("\t");
        let describe = || format!("java `{}`", words.join(" "));
        self.last_command_id += 1;
        let sent = writeln!(self.command_stdin, "{}\t{line}", self.last_command_id)
            .and_then(|()| self.command_stdin.flush());
        let reason = match sent.map(|()| self.responses.recv_timeout(deadline)) {
            Ok(Ok(Ok(response))) if response.command_id == self.last_command_id => {
                return Ok(response);
            }
            Ok(Ok(Ok(response))) => {
                format!(
                    "received response {} for command {}",
                    response.command_id, self.last_command_id
                )
            }
            Err(error) | Ok(Ok(Err(error))) => error.to_string(),
            Ok(Err(RecvTimeoutError::Timeout)) => {
                format!(
                    "no response within {deadline:?}; stack trace: {}",
                    self.stack_trace(&words.join(" "))
                )
            }
            Ok(Err(RecvTimeoutError::Disconnected)) => "the JVM has exited".to_owned(),
        };
        // The JVM cannot be reused: a late response would be mistaken for that of the next command.
        self.kill();
        let logged = std::fs::read_to_string(&self.log).unwrap_or_default();
        fail(format!(
            "{}: {reason}; log: {}",
            describe(),
            last_lines(&logged)
        ))
    }

    /// Waits up to `grace` for the threads started by earlier commands to exit, and returns a description of each
    /// command that still has running threads.
    pub fn commands_with_leaked_threads(
        &mut self,
        grace: Duration,
    ) -> Result<Vec<String>, TestError> {
        let left = self.run_java_client_command(&["left", &grace.as_millis().to_string()])?;
        Ok(left.lines().map(|line| format!("java {line}")).collect())
    }

    /// Returns the JVM's process ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Returns the stack trace of the named thread, and writes a full thread dump next to the log.
    fn stack_trace(&self, name: &str) -> String {
        let output = run(
            Command::new("jstack").arg(self.pid().to_string()),
            CLIENT_DEADLINE,
        );
        let threads = match output {
            Ok(output) => output.stdout_text(),
            Err(err) => return format!("unknown, {err:?}"),
        };
        let file = self.log.with_extension("stacks");
        let saved = std::fs::write(&file, &threads)
            .map_or_else(|error| error.to_string(), |()| file.display().to_string());
        let of_command = threads
            .split("\n\n")
            .find(|thread| thread.starts_with(&format!("\"{name}\"")));
        let frames = of_command
            .unwrap_or_default()
            .lines()
            .take(MAX_STACK_FRAMES)
            .collect::<Vec<_>>()
            .join("\n    ");
        format!("{frames}\n    all threads: {saved}")
    }

    /// Kills the JVM and waits for it to exit.
    fn kill(&mut self) {
        // Ignore the error: if the JVM keeps running, the leak check at the end of the scenario reports it.
        drop(kill(&mut self.child));
    }

    /// Returns whether the JVM is still running.
    pub fn is_alive(&mut self) -> bool {
        matches!(self.child.try_wait(), Ok(None))
    }

    /// Runs a command of the Java test program (`Peer.java`) and returns its stdout. Fails if the command does.
    pub fn run_java_client_command(&mut self, words: &[&str]) -> Result<String, TestError> {
        let response = self.run_command(words, CLIENT_DEADLINE)?;
        ensure(response.code == 0, || {
            format!(
                "java `{}`: {}",
                words.join(" "),
                last_lines(&response.stderr)
            )
        })?;
        Ok(response.stdout)
    }

    /// Runs a tool by class name, optionally with a file as stdin. Returns its result regardless of exit code.
    pub fn run_tool_unchecked(
        &mut self,
        class: &str,
        stdin: Option<&Path>,
        args: &[&str],
    ) -> Result<ToolOutput, TestError> {
        let stdin = stdin
            .map(|path| path.display().to_string())
            .unwrap_or_default();
        let class = if class.contains('.') {
            class.to_owned()
        } else {
            format!("org.apache.kafka.tools.{class}")
        };
        let words = [&["tool", stdin.as_str(), class.as_str()], args].concat();
        self.run_command(&words, CLIENT_DEADLINE)
    }

    /// Runs a tool that must succeed, and returns its stdout.
    pub fn run_tool(&mut self, class: &str, args: &[&str]) -> Result<String, TestError> {
        let response = self.run_tool_unchecked(class, None, args)?;
        let output = || {
            format!(
                "{class} {}: exit {}; {}\n    {}",
                args.join(" "),
                response.code,
                last_lines(&response.stderr),
                last_lines(&response.stdout)
            )
        };
        ensure(response.code == 0, output)?;
        Ok(response.stdout)
    }
}

impl Drop for JvmProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Reads the line `answer NUMBER CODE OUT ERR`, followed by `OUT` bytes of stdout and `ERR` bytes of stderr. Returns
/// `None` at the end of the stream.
fn read_response(from: &mut impl BufRead) -> std::io::Result<Option<ToolOutput>> {
    let mut line = Vec::new();
    if from.read_until(b'\n', &mut line)? == 0 {
        return Ok(None);
    }
    let line = String::from_utf8_lossy(&line);
    let words: Vec<&str> = line.trim_end_matches('\n').split(' ').collect();
    let bytes = |word: &str| {
        word.parse::<usize>()
            .ok()
            .filter(|&bytes| bytes <= MAX_RESPONSE_BYTES)
    };
    let header = match words[..] {
        ["answer", command_id, code, out, stderr_len] => command_id
            .parse()
            .ok()
            .zip(code.parse().ok())
            .zip(bytes(out).zip(bytes(stderr_len))),
        _ => None,
    };
    let Some(((command_id, code), (out, stderr_len))) = header else {
        return Err(std::io::Error::other(format!(
            "expected a response header, got: {line}"
        )));
    };
    let mut text = |len: usize| {
        let mut bytes = vec![0; len];
        from.read_exact(&mut bytes)
            .map(|()| String::from_utf8_lossy(&bytes).into_owned())
    };
    Ok(Some(ToolOutput {
        command_id,
        code,
        stdout: text(out)?,
        stderr: text(stderr_len)?,
    }))
}

/// URL-encodes a word, so that it can contain tabs and line breaks.
fn url_encode(word: &str) -> String {
    let mut out = String::new();
    for byte in word.bytes() {
        if byte.is_ascii_alphanumeric() || b"._-/:=,*".contains(&byte) {
            out.push(char::from(byte));
        } else {
            out.push_str(&format!("%{byte:02X}"));
        }
    }
    out
}

/// Returns the directory of Kafka's jars, for starting a separate broker.
pub fn jars_dir() -> Result<PathBuf, TestError> {
    external_tools::kafka_jars()
}

#[cfg(test)]
mod tests {
    use super::{read_response, url_encode};

    #[test]
    fn encode_escapes_tabs_and_line_breaks() {
        assert_eq!(url_encode("a\tb\n%é"), "a%09b%0A%25%C3%A9");
    }

    #[test]
    fn jvm_response_is_split_into_stdout_and_stderr_by_declared_lengths() {
        let mut bytes: &[u8] = b"answer 7 1 5 2\nout\n!er";
        let response = read_response(&mut bytes)
            .expect("well-formed")
            .expect("there should be a response");
        assert_eq!((response.command_id, response.code), (7, 1));
        assert_eq!(
            (response.stdout.as_str(), response.stderr.as_str()),
            ("out\n!", "er")
        );
        assert!(
            read_response(&mut bytes)
                .expect("the end of the stream should not be an error")
                .is_none()
        );
    }

    #[test]
    fn malformed_response_header_is_an_error() {
        let malformed = [
            "answer 7 1 99999999999 2\n",
            "answer 7 1 5\n",
            "answer 7 1 0 0 0\n",
            "answer seven 1 0 0\n",
            "2026-01-01 WARN a client logs\n",
            "\n",
            " answer 7 1 0 0\n",
        ];
        for bytes in malformed {
            let error = read_response(&mut bytes.as_bytes()).expect_err(bytes);
            assert!(error.to_string().contains(bytes.trim_end()), "{error}");
        }
    }
}
