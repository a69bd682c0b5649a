//! A process's resource usage, from the kernel's accounting.

use conformance::error::{ErrorContext, TestError};
use conformance::process::anon_rss_kib;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs::File;
use std::io::Write;

/// The open file limit that broker documentation recommends.
const OPEN_FILES: u64 = 200_000;
/// The device that sets a core's maximum wakeup latency in microseconds (Linux,
/// `Documentation/power/pm_qos_interface.rst`).
const CPU_DMA_LATENCY_PATH: &str = "/dev/cpu_dma_latency";

/// Returns a process's user and system time in seconds, including its exited threads. Uses the process CPU clock, which
/// has nanosecond resolution; the 10 ms ticks of `/proc/PID/stat` are too coarse for a disk-bound round.
#[expect(unsafe_code, reason = "clock_getcpuclockid has no safe wrapper")]
pub fn cpu_seconds(pid: u32) -> Result<f64, TestError> {
    let pid = libc::pid_t::try_from(pid).map_err(|_| TestError::Failed(format!("invalid process ID {pid}")))?;
    let mut clock: libc::clockid_t = 0;
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: both calls write one value each, to locals that outlive them.
    let failed = unsafe {
        libc::clock_getcpuclockid(pid, &raw mut clock) != 0 || libc::clock_gettime(clock, &raw mut time) != 0
    };
    if failed {
        return Err(std::io::Error::last_os_error()).context(format!("reading the CPU clock of process {pid}"));
    }
    Ok(time.tv_sec as f64 + time.tv_nsec as f64 / 1e9)
}

/// Returns the anonymous memory of a process in MiB.
pub fn memory_mib(pid: u32) -> Result<f64, TestError> {
    anon_rss_kib(pid).map(|kib| kib as f64 / 1024.0)
}

/// Returns the CPU steal time so far in seconds, averaged over all cores.
pub fn cpu_steal_seconds() -> Result<f64, TestError> {
    let stat = std::fs::read_to_string("/proc/stat").context("/proc/stat")?;
    // The first line is `cpu` followed by totals over all cores in hundredths of a second. Steal is the eighth total.
    let ticks = stat.split_whitespace().nth(8).and_then(|ticks| ticks.parse::<f64>().ok());
    let ticks = ticks.ok_or_else(|| TestError::Failed("/proc/stat has no steal time".to_owned()))?;
    Ok(ticks / 100.0 / std::thread::available_parallelism()?.get() as f64)
}

/// Keeps idle cores polling until the returned file is closed. A sleeping virtual core must wait for its host when
/// woken, which takes milliseconds on a busy host.
pub fn keep_cores_awake() -> Result<File, TestError> {
    let doing = format!("--no-cpu-idle needs root and {CPU_DMA_LATENCY_PATH}");
    let mut request = File::options().write(true).open(CPU_DMA_LATENCY_PATH).context(&doing)?;
    request.write_all(&0_i32.to_ne_bytes()).context(&doing)?;
    Ok(request)
}

/// Returns the number of file descriptors that a process holds for deleted files.
pub fn deleted_files_open(pid: u32) -> Result<usize, TestError> {
    let dir = format!("/proc/{pid}/fd");
    let mut count = 0;
    for entry in std::fs::read_dir(&dir).context(&dir)? {
        match std::fs::read_link(entry.context(&dir)?.path()) {
            Ok(file) => count += usize::from(file.to_string_lossy().ends_with(" (deleted)")),
            // The process closed this descriptor after its descriptors were listed.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            Err(error) => return Err(error).context(&dir),
        }
    }
    Ok(count)
}

/// Raises the open file limit for this process and its children. The benchmarks open thousands of connections, and a
/// broker keeps several files open for each of 10,000 partitions.
/// Only root may exceed the hard limit. For other users, the limit is raised to the hard limit.
pub fn raise_open_file_limit() -> Result<(), TestError> {
    if setrlimit(Resource::Nofile, Rlimit { current: Some(OPEN_FILES), maximum: Some(OPEN_FILES) }).is_ok() {
        return Ok(());
    }
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit { current: limit.maximum, maximum: limit.maximum };
    setrlimit(Resource::Nofile, raised)
        .map_err(|error| TestError::Failed(format!("failed to raise the open file limit: {error}")))
}

#[cfg(test)]
mod tests {
    use super::{cpu_seconds, deleted_files_open};
    use std::process::{Command, Stdio};

    #[test]
    fn deleted_file_held_open_is_counted() {
        let path = std::env::temp_dir().join(format!("thalweg-held-{}", std::process::id()));
        let file = std::fs::File::create(&path).unwrap();
        let mut holder = Command::new("cat").stdin(Stdio::piped()).stdout(file).spawn().unwrap();
        let before = deleted_files_open(holder.id()).unwrap();
        std::fs::remove_file(&path).unwrap();
        assert_eq!(deleted_files_open(holder.id()).unwrap(), before + 1);
        drop(holder.stdin.take());
        holder.wait().unwrap();
    }

    #[test]
    fn cpu_seconds_increases_while_process_is_working() {
        let me = std::process::id();
        let before = cpu_seconds(me).expect("the CPU time of this process should be readable");
        let worked: u64 = (0..1_000_000).map(std::hint::black_box).sum();
        assert!(worked > 0 && cpu_seconds(me).expect("the CPU time should still be readable") > before);
        assert!(cpu_seconds(u32::MAX).is_err());
    }
}
