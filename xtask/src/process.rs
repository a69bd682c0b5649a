//! Helpers for running the tasks' child processes.

use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::thread::JoinHandle;

/// Creates a command without the environment variables that `cargo run` set for xtask itself. The build script of the
/// `ring` crate watches these variables. If they were inherited, alternating between `cargo xtask` and `cargo build`
/// would recompile `ring` and everything that depends on it.
pub(crate) fn command_without_cargo_env(binary: &str) -> Command {
    let mut command = Command::new(binary);
    let is_own = |name: &str| name.starts_with("CARGO_PKG_") || name.starts_with("CARGO_MANIFEST_");
    for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_own)) {
        command.env_remove(name);
    }
    command
}

/// Returns whether this is a CI run, in which a skipped test is a failure.
pub(crate) fn is_ci() -> bool {
    std::env::var("CI").is_ok_and(|ci| ci == "true")
}

/// Runs `args[0]` with the remaining arguments, passing its output through. Fails if the command fails.
pub(crate) fn run(root: &Path, args: &[&str]) -> Result<(), String> {
    let status = run_streaming(root, args, &mut |_| {})?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("`{}` failed: {status}", args.join(" ")))
    }
}

/// Like [`run`], with additional environment variables.
pub(crate) fn run_with_env(
    root: &Path,
    args: &[&str],
    environment: &[(&str, &str)],
) -> Result<(), String> {
    let command_line = args.join(" ");
    println!("$ {command_line}");
    let (binary, rest) = args.split_first().ok_or("an empty command")?;
    let mut command = command_without_cargo_env(binary);
    command
        .args(rest)
        .current_dir(root)
        .envs(environment.iter().copied())
        .stdin(Stdio::null());
    let status = command
        .status()
        .map_err(|error| format!("`{command_line}`: {error}"))?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("`{command_line}` failed: {status}"))
    }
}

/// Runs a command and returns its stdout.
pub(crate) fn run_for_stdout(root: &Path, args: &[&str]) -> Result<String, String> {
    let command_line = args.join(" ");
    let (binary, rest) = args.split_first().ok_or("an empty command")?;
    let output = command_without_cargo_env(binary)
        .args(rest)
        .current_dir(root)
        .output();
    let output = output.map_err(|error| format!("`{command_line}`: {error}"))?;
    if !output.status.success() {
        return Err(format!(
            "`{command_line}`: {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr).trim()
        ));
    }
    String::from_utf8(output.stdout).map_err(|error| format!("`{command_line}`: {error}"))
}

/// A background command whose output is captured.
pub(crate) struct BackgroundCommand {
    command_line: String,
    child: Child,
    stderr_reader: JoinHandle<std::io::Result<String>>,
}

/// Starts a command, capturing its stderr and discarding its stdout.
#[expect(
    clippy::disallowed_methods,
    reason = "a thread must drain the pipe, or the command would block"
)]
pub(crate) fn start(root: &Path, args: &[&str]) -> Result<BackgroundCommand, String> {
    let command_line = args.join(" ");
    let (binary, rest) = args.split_first().ok_or("an empty command")?;
    let mut command = command_without_cargo_env(binary);
    command
        .args(rest)
        .current_dir(root)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped());
    let mut child = command
        .spawn()
        .map_err(|error| format!("`{command_line}`: {error}"))?;
    let mut stderr = child
        .stderr
        .take()
        .ok_or("the command has no stderr pipe")?;
    let stderr_reader = std::thread::spawn(move || {
        let mut bytes = Vec::new();
        stderr.read_to_end(&mut bytes)?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    });
    Ok(BackgroundCommand {
        command_line,
        child,
        stderr_reader,
    })
}

impl BackgroundCommand {
    /// Waits for the command to exit. Returns whether it succeeded, and its stderr.
    pub(crate) fn finish(mut self) -> Result<(bool, String), String> {
        let status = self
            .child
            .wait()
            .map_err(|error| format!("`{}`: {error}", self.command_line))?;
        let stderr = self
            .stderr_reader
            .join()
            .map_err(|_| format!("`{}`: the stderr reader thread panicked", self.command_line))?;
        Ok((
            status.success(),
            stderr.map_err(|error| format!("`{}`: {error}", self.command_line))?,
        ))
    }
}

/// Like [`run`], but also passes each line of stdout to `line` after printing it, and returns the exit status
/// unchecked.
pub(crate) fn run_streaming(
    root: &Path,
    args: &[&str],
    line: &mut dyn FnMut(&str),
) -> Result<ExitStatus, String> {
    let command_line = args.join(" ");
    println!("$ {command_line}");
    let failed = |error: std::io::Error| format!("`{command_line}`: {error}");
    let (binary, rest) = args.split_first().ok_or("an empty command")?;
    let mut child = command_without_cargo_env(binary)
        .args(rest)
        .current_dir(root)
        .stdout(Stdio::piped())
        .stdin(Stdio::null())
        .spawn()
        .map_err(failed)?;
    if let Some(stdout) = child.stdout.take() {
        for read in BufReader::new(stdout).split(b'\n') {
            let text = String::from_utf8_lossy(&read.map_err(failed)?).into_owned();
            println!("{text}");
            line(&text);
        }
    }
    child.wait().map_err(failed)
}

/// Returns whether a command runs successfully.
pub(crate) fn succeeds(root: &Path, args: &[&str]) -> bool {
    let Some((binary, rest)) = args.split_first() else {
        return false;
    };
    let result = command_without_cargo_env(binary)
        .args(rest)
        .current_dir(root)
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .status();
    result.is_ok_and(|status| status.success())
}
