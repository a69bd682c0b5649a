//! Writes log lines to standard error, without blocking the threads that must stay responsive.
//!
//! Standard error can be a full pipe or a file on a hung disk. Most threads write their lines directly, so that a crash
//! loses none. A thread that has called [`enable_nonblocking_logging`] queues its lines for a writer thread instead.

use std::cell::Cell;
use std::io::{self, Write};
use std::sync::{Condvar, Mutex, MutexGuard, Once, PoisonError};

/// The limit on queued lines, in bytes. Further lines are dropped and counted.
const QUEUE_BYTES_MAX: usize = 1 << 20;

static QUEUE: Mutex<LogLineQueue> = Mutex::new(LogLineQueue {
    lines: Vec::new(),
    dropped_lines: 0,
});
static LINE_QUEUED: Condvar = Condvar::new();

thread_local! {
    static IS_NONBLOCKING: Cell<bool> = const { Cell::new(false) };
}

#[derive(Default)]
struct LogLineQueue {
    lines: Vec<u8>,
    dropped_lines: u64,
}

fn lock_queue() -> MutexGuard<'static, LogLineQueue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes logging on the calling thread non-blocking.
pub fn enable_nonblocking_logging() {
    IS_NONBLOCKING.set(true);
}

/// Writes the queued lines and the counts of suppressed lines. Call it before the process exits.
pub fn flush_logs() {
    crate::rate_limit::report_all_suppressed();
    flush_queue();
}

fn flush_queue() {
    // Ignore a write error, because there is nowhere to report that standard error is broken.
    let _unreportable = write_queued(&mut io::stderr().lock());
}

fn write_queued(stderr: &mut impl Write) -> io::Result<()> {
    let LogLineQueue {
        lines,
        dropped_lines,
    } = std::mem::take(&mut *lock_queue());
    stderr.write_all(&lines)?;
    if dropped_lines > 0 {
        writeln!(
            stderr,
            "{dropped_lines} log lines were dropped because standard error was blocked"
        )?;
    }
    Ok(())
}

fn enqueue(line: &[u8]) {
    static START_WRITER_THREAD: Once = Once::new();
    START_WRITER_THREAD.call_once(|| {
        // Failing to spawn the writer thread is tolerated. Queued lines are then written the next time a thread logs
        // directly to standard error.
        let _optional = std::thread::Builder::new()
            .name("log-writer".into())
            .spawn(run_writer);
    });

    let mut queue = lock_queue();
    if queue.lines.len() + line.len() <= QUEUE_BYTES_MAX {
        queue.lines.extend_from_slice(line);
    } else {
        queue.dropped_lines += 1;
    }

    LINE_QUEUED.notify_one();
}

fn run_writer() {
    loop {
        drop(LINE_QUEUED.wait_while(lock_queue(), |queue| queue.lines.is_empty()));
        flush_queue();
    }
}

/// The destination of log lines. Each call of `write` receives one complete line.
pub(crate) struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if IS_NONBLOCKING.get() {
            enqueue(line);
        } else {
            let mut stderr = io::stderr().lock();
            write_queued(&mut stderr)?;
            stderr.write_all(line)?;
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{LogWriter, QUEUE_BYTES_MAX, enable_nonblocking_logging, write_queued};
    use std::io::Write;

    #[test]
    fn nonblocking_logging_does_not_wait_for_blocked_stderr() {
        let _blocked = std::io::stderr().lock();
        let (done, is_done) = std::sync::mpsc::sync_channel(1);
        let thread = std::thread::Builder::new().spawn(move || {
            enable_nonblocking_logging();
            for line in [&b"first\n"[..], &vec![b'x'; QUEUE_BYTES_MAX]] {
                LogWriter
                    .write_all(line)
                    .expect("the line should be queued or dropped");
            }
            done.send(()).expect("the test should still be waiting");
        });
        thread.expect("the thread should spawn");
        is_done
            .recv_timeout(std::time::Duration::from_secs(60))
            .expect("the thread should not block");
        let mut written = Vec::new();
        write_queued(&mut written).expect("writing to a Vec cannot fail");
        assert_eq!(
            written,
            b"first\n1 log lines were dropped because standard error was blocked\n"
        );
    }
}
