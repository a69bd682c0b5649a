//! The application process being measured.

use client::{Admin, GroupLag, Isolation};
use std::process::{Child, Command};
use std::time::Duration;
use thalweg_streams::Error;

/// Clock ticks per second in `/proc/PID/stat`. Linux always reports this rate to user space.
const TICKS_PER_SECOND: f64 = 100.0;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(crate) struct MeasuredProcess {
    child: Child,
    name: String,
    group: String,
}

/// Returns a new, unique application ID for a benchmark run.
pub(crate) fn new_group(operation: &str) -> String {
    let now = std::time::SystemTime::UNIX_EPOCH
        .elapsed()
        .map_or(0, |since| since.as_millis());
    format!("bench-{operation}-{now}")
}

impl MeasuredProcess {
    /// Starts the process. The last word of `command` is the processing guarantee.
    pub(crate) fn start(
        command: &[&str],
        bootstrap: &str,
        operation: &str,
        group: &str,
    ) -> Result<MeasuredProcess, Error> {
        let (name, words, guarantee) = (
            command[0],
            &command[1..command.len() - 1],
            command[command.len() - 1],
        );
        let child = Command::new(name)
            .args(words)
            .args([bootstrap, operation, group, guarantee])
            .spawn();
        let child = child.map_err(|error| Error::Invalid(format!("{name}: {error}")))?;
        Ok(MeasuredProcess {
            child,
            name: name.to_owned(),
            group: group.to_owned(),
        })
    }

    /// Waits until the application's group has committed the end offset of `topic`.
    pub(crate) async fn wait_until_consumed(
        &mut self,
        admin: &Admin,
        topic: &str,
    ) -> Result<(), Error> {
        let mut ticker = tokio::time::interval(POLL_INTERVAL);
        while !self.has_read(admin, topic).await? {
            if let Some(status) = self
                .child
                .try_wait()
                .map_err(|error| self.process_error(&error))?
            {
                return Err(Error::Invalid(format!("{} exited: {status}", self.name)));
            }
            ticker.tick().await;
        }
        Ok(())
    }

    async fn has_read(&self, admin: &Admin, topic: &str) -> Result<bool, Error> {
        let committed = admin
            .group_offsets(&self.group, Isolation::ReadUncommitted)
            .await?;
        let read = committed.into_iter().filter(|((read, _), _)| read == topic);
        let lag = admin
            .group_lag(&read.map(|(tp, known)| (tp, Some(known.offset))).collect())
            .await?;
        Ok(!lag.is_empty()
            && lag
                .values()
                .all(|lag| GroupLag::records(lag).is_some_and(|records| records <= 0)))
    }

    /// Kills the process with SIGKILL and returns its CPU time and peak memory.
    pub(crate) fn kill_and_report_usage(mut self) -> Result<String, Error> {
        let read =
            |file: &str| std::fs::read_to_string(format!("/proc/{}/{file}", self.child.id()));
        let cost =
            read("stat").and_then(|stat| Ok((cpu_seconds(&stat), peak_rss_mib(&read("status")?))));
        self.child
            .kill()
            .and_then(|()| self.child.wait())
            .map_err(|error| self.process_error(&error))?;
        let (cpu, memory) = cost.map_err(|error| self.process_error(&error))?;
        Ok(format!("{cpu:>7.2} CPU s  {memory:>6.0} MiB"))
    }

    fn process_error(&self, error: &std::io::Error) -> Error {
        Error::Invalid(format!("{}: {error}", self.name))
    }
}

/// Parses user plus system time from `/proc/PID/stat`.
fn cpu_seconds(stat: &str) -> f64 {
    let fields = stat
        .rsplit_once(')')
        .map_or("", |(_, fields)| fields)
        .split_whitespace();
    fields
        .skip(11)
        .take(2)
        .filter_map(|ticks| ticks.parse::<f64>().ok())
        .sum::<f64>()
        / TICKS_PER_SECOND
}

/// Parses the peak resident memory from `/proc/PID/status`.
fn peak_rss_mib(status: &str) -> f64 {
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))
        .unwrap_or_default();
    line.split_whitespace()
        .next()
        .and_then(|kib| kib.parse::<f64>().ok())
        .unwrap_or(0.0)
        / 1024.0
}
