//! Tests of file ranges in responses.

use super::*;
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};
use test_util::TempDir;

#[derive(Debug)]
struct OsFile(std::fs::File);

impl SendFile for OsFile {
    fn with_fd(
        &self,
        send: &mut dyn FnMut(BorrowedFd<'_>) -> io::Result<usize>,
    ) -> Option<io::Result<usize>> {
        Some(send(self.0.as_fd()))
    }

    fn read_at(&self, position: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(buf, position)
    }
}

/// An in-memory file, as used in simulation.
#[derive(Debug)]
struct MemFile(Vec<u8>);

impl SendFile for MemFile {
    fn with_fd(
        &self,
        _: &mut dyn FnMut(BorrowedFd<'_>) -> io::Result<usize>,
    ) -> Option<io::Result<usize>> {
        None
    }

    fn read_at(&self, position: u64, buf: &mut [u8]) -> io::Result<usize> {
        let rest = &self.0[usize::try_from(position)
            .expect("the position should fit in a usize")
            .min(self.0.len())..];
        let len = rest.len().min(buf.len());
        buf[..len].copy_from_slice(&rest[..len]);
        Ok(len)
    }
}

/// An in-memory file that exposes its bytes in 1 MiB chunks, as tiered storage data does.
#[derive(Debug)]
struct ChunkedMemFile(MemFile);

impl SendFile for ChunkedMemFile {
    fn with_fd(
        &self,
        _: &mut dyn FnMut(BorrowedFd<'_>) -> io::Result<usize>,
    ) -> Option<io::Result<usize>> {
        None
    }

    fn bytes_in_memory(&self, position: u64) -> Option<&[u8]> {
        let (bytes, start) = (
            &self.0.0,
            usize::try_from(position).expect("the position should fit in a usize"),
        );
        bytes.get(start..(start + 1).next_multiple_of(1 << 20).min(bytes.len()))
    }

    fn read_at(&self, position: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(position, buf)
    }
}

fn chunked_mem_file(content: &[u8]) -> Arc<dyn SendFile> {
    Arc::new(ChunkedMemFile(MemFile(content.to_vec())))
}

/// The layout of a test response: the lengths of the in-memory byte runs that surround the file ranges, and the
/// position and length of each file range.
type RangeLayout = (&'static [usize], &'static [(u64, usize)]);

pub(super) fn test_content(len: usize) -> Vec<u8> {
    (0..len).map(|i| (i * 7 % 253) as u8).collect()
}

/// Creates a temporary file and unlinks it, so that nothing remains after the test.
pub(super) fn os_file(content: &[u8]) -> Arc<dyn SendFile> {
    let dir = TempDir::new("send-file");
    let options = std::fs::OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .clone();
    let file = options
        .open(dir.join("file"))
        .expect("the temporary file should open");
    file.write_all_at(content, 0).expect("writes");
    Arc::new(OsFile(file))
}

/// Sets up a response in which each file range `i` is preceded by `gaps[i]` in-memory bytes. The last entry of `gaps`
/// is the number of bytes after the final range.
pub(super) fn set_up_response(
    service: &ScriptedService,
    gaps: &[usize],
    file_ranges: &[(Arc<dyn SendFile>, u64, usize)],
    content: &[u8],
) -> Vec<u8> {
    let total: usize =
        gaps.iter().sum::<usize>() + file_ranges.iter().map(|range| range.2).sum::<usize>();
    let mut header = i32::try_from(total).expect("small").to_be_bytes().to_vec();
    let mut expected = Vec::new();
    let mut files = Vec::new();
    for (i, gap) in gaps.iter().enumerate() {
        header.extend(std::iter::repeat_n(b'A' + i as u8, *gap));
        expected.extend(std::iter::repeat_n(b'A' + i as u8, *gap));
        if let Some((file, position, len)) = file_ranges.get(i) {
            files.push((header.len(), Arc::clone(file), *position, *len));
            expected.extend_from_slice(&content[*position as usize..*position as usize + len]);
        }
    }
    *service.header.borrow_mut() = header;
    *service.files.borrow_mut() = files;
    expected
}

#[tokio::test]
async fn file_ranges_are_sent_at_correct_positions() {
    let content = test_content(3_000_000);
    let service = Rc::new(ScriptedService::default());
    with_listener(
        test_listener_options(),
        Rc::clone(&service),
        async |running: RunningListener| {
            let mut stream = running.connect().await;
            service.offload_gate.open();
            for file in [
                os_file(&content),
                Arc::new(MemFile(content.clone())),
                chunked_mem_file(&content),
            ] {
                let cases: [RangeLayout; 7] = [
                    (&[10, 0], &[(5, 100)]),
                    (&[10, 20, 5], &[(5, 100), (7, 8000)]),
                    (&[0, 0, 0], &[(100, 9000), (0, 300_000)]),
                    (&[30, 40, 50, 60], &[(1, 262_144), (2, 262_145), (3, 1)]),
                    (&[100_000, 1], &[(0, 3_000_000)]),
                    (&[7, 7, 7], &[(9, 0), (10, 20_000)]),
                    (&[1, 0, 0, 2], &[(9, 70_000), (10, 65_536), (11, 65_537)]),
                ];
                for (gaps, ranges) in cases {
                    let file_ranges: Vec<_> = ranges
                        .iter()
                        .map(|(at, len)| (Arc::clone(&file), *at, *len))
                        .collect();
                    let expected = set_up_response(&service, gaps, &file_ranges, &content);
                    stream
                        .write_all(
                            &[
                                with_size_prefix(b"f"),
                                with_size_prefix(b"e"),
                                with_size_prefix(b"f"),
                            ]
                            .concat(),
                        )
                        .await
                        .expect("writes");
                    assert!(
                        read_frame(&mut stream)
                            .await
                            .expect("a response should arrive")
                            == expected,
                        "{gaps:?} {ranges:?}"
                    );
                    assert_eq!(
                        read_frame(&mut stream)
                            .await
                            .expect("a response should arrive"),
                        b"e"
                    );
                    assert!(
                        read_frame(&mut stream)
                            .await
                            .expect("a response should arrive")
                            == expected,
                        "{gaps:?} {ranges:?}, second time"
                    );
                }
            }
            assert!(
                service.offload_count.get() > 3,
                "several sends should be offloaded, and one of them canceled"
            );
        },
    )
    .await;
}

/// A file that `sendfile` cannot read beyond its first byte.
#[derive(Debug, Default)]
struct UnreadableFile {
    attempts: AtomicU64,
    failed_at: AtomicU64,
}

impl SendFile for UnreadableFile {
    fn with_fd(
        &self,
        _: &mut dyn FnMut(BorrowedFd<'_>) -> io::Result<usize>,
    ) -> Option<io::Result<usize>> {
        match self.attempts.fetch_add(1, Ordering::Relaxed) {
            0 => Some(Ok(1)),
            _ => Some(Err(rustix::io::Errno::IO.into())),
        }
    }

    fn on_read_failed(&self, position: u64) {
        self.failed_at.store(position, Ordering::Relaxed);
    }

    fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<usize> {
        Err(rustix::io::Errno::IO.into())
    }
}

#[tokio::test]
async fn file_learns_where_sendfile_failed_to_read_it() {
    let file = Arc::new(UnreadableFile::default());
    let service = Rc::new(ScriptedService::default());
    let range = (Arc::clone(&file) as Arc<dyn SendFile>, 70, 30);
    set_up_response(&service, &[4, 0], &[range], &test_content(100));

    let request_file = async |running: RunningListener| {
        let mut stream = running.connect().await;
        stream.write_all(&with_size_prefix(b"f")).await.unwrap();
        stream.read_to_end(&mut Vec::new()).await.unwrap();
    };
    with_listener(test_listener_options(), service, request_file).await;

    assert_eq!(file.failed_at.load(Ordering::Relaxed), 71);
}

#[tokio::test]
async fn truncated_file_closes_connection() {
    let content = test_content(400_000);
    let short = &content[..300_000];
    for file in [
        os_file(short),
        Arc::new(MemFile(short.to_vec())),
        chunked_mem_file(short),
    ] {
        let service = Rc::new(ScriptedService::default());
        service.offload_gate.open();
        set_up_response(&service, &[4, 0], &[(file, 0, 400_000)], &content);
        with_listener(
            test_listener_options(),
            Rc::clone(&service),
            async |running: RunningListener| {
                let mut stream = running.connect().await;
                stream
                    .write_all(&[with_size_prefix(b"f"), with_size_prefix(b"e")].concat())
                    .await
                    .expect("writes");
                let mut received = Vec::new();
                stream
                    .read_to_end(&mut received)
                    .await
                    .expect("the connection should close cleanly");
                assert_eq!(received.len(), 4 + 4 + 300_000);
            },
        )
        .await;
    }
}

#[tokio::test]
async fn file_read_from_disk_does_not_block_other_connections() {
    let content = test_content(2_300_000);
    let gate = Rc::new(Gate::default());
    let service = Rc::new(ScriptedService {
        prefetch_gate: Some(Rc::clone(&gate)),
        ..ScriptedService::default()
    });
    let expected = set_up_response(
        &service,
        &[4, 0],
        &[(os_file(&content), 0, 2_300_000)],
        &content,
    );
    with_listener(
        test_listener_options(),
        Rc::clone(&service),
        async |running: RunningListener| {
            let mut cold = running.connect().await;
            let mut hot = running.connect().await;
            cold.write_all(&with_size_prefix(b"f"))
                .await
                .expect("writes");
            while service.prefetch_count.get() == 0 {
                tokio::task::yield_now().await;
            }
            hot.write_all(&with_size_prefix(b"e"))
                .await
                .expect("writes");
            assert_eq!(
                read_frame(&mut hot)
                    .await
                    .expect("a response should arrive"),
                b"e"
            );
            gate.open();
            assert!(
                read_frame(&mut cold)
                    .await
                    .expect("a response should arrive")
                    == expected
            );
            assert!(
                service.prefetch_count.get() >= 3,
                "every slice should be prefetched"
            );
        },
    )
    .await;
}

#[tokio::test]
async fn offloaded_send_blocks_only_its_own_connection() {
    let content = test_content(300_000);
    let service = Rc::new(ScriptedService::default());
    let expected = set_up_response(
        &service,
        &[4, 4],
        &[(chunked_mem_file(&content), 0, content.len())],
        &content,
    );
    with_listener(
        test_listener_options(),
        Rc::clone(&service),
        async |running: RunningListener| {
            let (mut cold, mut hot) = (running.connect().await, running.connect().await);
            cold.write_all(&with_size_prefix(b"f"))
                .await
                .expect("writes");
            while service.offload_count.get() == 0 {
                tokio::task::yield_now().await;
            }
            cold.write_all(&with_size_prefix(b"e"))
                .await
                .expect("writes");
            while service.call_count.get() < 2 {
                tokio::task::yield_now().await;
            }
            hot.write_all(&with_size_prefix(b"e"))
                .await
                .expect("writes");
            assert_eq!(
                read_frame(&mut hot)
                    .await
                    .expect("a response should arrive"),
                b"e"
            );
            assert_eq!(
                service.offload_count.get(),
                1,
                "the connection should wait for the first offloaded send"
            );
            service.offload_gate.open();
            assert!(
                read_frame(&mut cold)
                    .await
                    .expect("a response should arrive")
                    == expected
            );
            assert_eq!(
                read_frame(&mut cold)
                    .await
                    .expect("a response should arrive"),
                b"e"
            );
        },
    )
    .await;
}

/// Records the sizes of all sends, in order.
#[derive(Default)]
struct SendSizeRecorder(std::sync::Mutex<Vec<usize>>);

impl ConnectionObserver for SendSizeRecorder {
    fn bytes_sent(&self, bytes: usize) {
        self.0
            .lock()
            .expect("the lock should not be poisoned")
            .push(bytes);
    }
}

/// Serves the same response to two connections concurrently, and returns the size of each send in order. The response
/// has file ranges of 10,000 bytes, surrounded by in-memory bytes whose lengths are given by `gaps`.
async fn send_sizes_for_two_readers(gaps: &[usize]) -> Vec<usize> {
    let (content, gate, sends) = (
        test_content(10_000),
        Rc::new(Gate::default()),
        Arc::new(SendSizeRecorder::default()),
    );
    let service = Rc::new(ScriptedService {
        prefetch_gate: Some(Rc::clone(&gate)),
        ..ScriptedService::default()
    });
    let expected = set_up_response(
        &service,
        gaps,
        &vec![(os_file(&content), 0, content.len()); gaps.len() - 1],
        &content,
    );
    let options = ListenerOptions {
        observer: Arc::clone(&sends) as Arc<dyn ConnectionObserver>,
        ..test_listener_options()
    };
    with_listener(
        options,
        Rc::clone(&service),
        async |running: RunningListener| {
            let mut readers = [running.connect().await, running.connect().await];
            for reader in &mut readers {
                reader
                    .write_all(&with_size_prefix(b"f"))
                    .await
                    .expect("writes");
            }
            while service.prefetch_count.get() < 2 {
                tokio::task::yield_now().await;
            }
            gate.open();
            for reader in &mut readers {
                assert!(read_frame(reader).await.expect("a response should arrive") == expected);
            }
        },
    )
    .await;
    sends
        .0
        .lock()
        .expect("the lock should not be poisoned")
        .clone()
}

#[tokio::test]
async fn response_tail_after_last_file_range_is_sent_without_yielding() {
    assert_eq!(
        send_sizes_for_two_readers(&[4, 3]).await,
        [8, 8, 10_000, 3, 10_000, 3]
    );
}

#[tokio::test]
async fn connections_take_turns_sending_file_ranges() {
    assert_eq!(
        send_sizes_for_two_readers(&[4, 5, 3]).await,
        [8, 8, 10_000, 10_000, 5, 10_000, 3, 5, 10_000, 3]
    );
}
