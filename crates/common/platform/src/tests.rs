//! One suite for the contracts that every system must keep. It runs on the target's own calls and on the fallbacks.

use crate::{Process, portable};
use rustix::io::FdFlags;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage};
use rustix::process::{Resource, getrlimit};
use std::fs::File;
use std::io::{BufRead, BufReader, ErrorKind, IoSlice, Read};
use std::mem::MaybeUninit;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::process::{Command, Stdio};
use std::time::Duration;
use test_util::TempDir;

/// Longer than the fallbacks' buffers, and not a multiple of them.
const FILE_BYTES: usize = 150_001;

/// Creates a file of [`FILE_BYTES`], and returns it with its contents.
fn sample_file(dir: &TempDir) -> (File, Vec<u8>) {
    let path = dir.join("sample");
    let contents: Vec<u8> = (0..FILE_BYTES).map(|index| (index % 251) as u8).collect();
    std::fs::write(&path, &contents).unwrap();

    let file = File::options().read(true).write(true).open(path).unwrap();
    (file, contents)
}

/// Defines the suite as the module `$suite`, for the functions in `$system`.
macro_rules! contract_tests {
    ($suite:ident, $($system:ident)::+) => {
        mod $suite {
            use super::*;
            use $($system)::+ as system;

            #[test]
            fn file_range_is_sent_until_the_end_of_the_file() {
                let dir = TempDir::new("send-file");
                let (file, contents) = sample_file(&dir);
                let (sender, mut receiver) = UnixStream::pair().unwrap();
                sender.set_nonblocking(true).unwrap();
                let send = |position: usize, len| {
                    system::send_file(sender.as_fd(), file.as_fd(), position as u64, len)
                };

                let mut position = 7;
                while position < FILE_BYTES {
                    let mut received = vec![0; send(position, 100_000).unwrap()];
                    receiver.read_exact(&mut received).unwrap();
                    assert!(!received.is_empty() && contents[position..].starts_with(&received));
                    position += received.len();
                }
                assert_eq!(send(FILE_BYTES, 1).unwrap(), 0);
                assert_eq!(send(0, 3).unwrap(), 3);

                let when_full = (0..10_000).find_map(|_| send(0, FILE_BYTES).err());
                assert_eq!(when_full.unwrap().kind(), ErrorKind::WouldBlock);
            }

            #[test]
            fn allocation_uses_disk_space_and_keeps_the_contents() {
                let dir = TempDir::new("allocate");
                let (file, contents) = sample_file(&dir);
                let bytes = 2 * FILE_BYTES as u64;

                system::allocate(&file, bytes).unwrap();
                system::allocate(&file, 1).unwrap();
                file.sync_all().unwrap();

                let metadata = file.metadata().unwrap();
                assert_eq!(metadata.len(), bytes);
                assert!(metadata.blocks() * 512 >= bytes);
                assert!(std::fs::read(dir.join("sample")).unwrap().starts_with(&contents));
            }

            #[test]
            fn read_ahead_stops_at_the_end_of_the_file_and_reports_errors() {
                let dir = TempDir::new("read-ahead");
                let (file, _) = sample_file(&dir);

                system::read_ahead(&file, 5, 2 * FILE_BYTES).unwrap();
                assert!(system::is_in_page_cache(&file, 5, FILE_BYTES - 5));

                let write_only = File::options().write(true).open(dir.join("sample")).unwrap();
                system::read_ahead(&write_only, 0, 1).unwrap_err();
            }

            #[test]
            fn lock_excludes_a_second_node_in_the_same_process() {
                let dir = TempDir::new("lock");
                let first = File::create(dir.join(".lock")).unwrap();
                let second = File::create(dir.join(".lock")).unwrap();

                assert!(system::try_lock(&first).unwrap());
                assert!(!system::try_lock(&second).unwrap());
            }

            #[test]
            fn reserved_address_accepts_one_listener() {
                let (address, _reservation) = system::reserve_address((Ipv4Addr::LOCALHOST, 0).into()).unwrap();

                // The fallback's socket stays open in a child that another test has forked but not yet executed.
                let _listener = (0..1_000_000).find_map(|_| TcpListener::bind(address).ok()).unwrap();

                let error = system::reserve_address(address).unwrap_err();
                assert_eq!(error.kind(), ErrorKind::AddrInUse);
            }

            #[test]
            fn received_descriptors_are_not_inherited() {
                let (parent, child) = UnixStream::pair().unwrap();
                let sent = [parent.as_fd(), child.as_fd()];
                let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(2))];
                let mut control = SendAncillaryBuffer::new(&mut space);
                assert!(control.push(SendAncillaryMessage::ScmRights(&sent)));
                rustix::net::sendmsg(&parent, &[IoSlice::new(&[0])], &mut control, system::SEND_NO_SIGNAL).unwrap();

                let received = system::receive_descriptors(&child).unwrap();

                let flags: Vec<FdFlags> = received.iter().map(|fd| rustix::io::fcntl_getfd(fd).unwrap()).collect();
                assert_eq!(flags, [FdFlags::CLOEXEC; 2]);
            }

            #[test]
            fn threads_are_told_apart() {
                let other = std::thread::scope(|scope| scope.spawn(system::OsThread::current).join().unwrap());

                assert_eq!(system::OsThread::current(), system::OsThread::current());
                assert_ne!(system::OsThread::current(), other);
            }
        }
    };
}

contract_tests!(native, crate);
contract_tests!(fallback, crate::portable);

#[test]
fn fallbacks_describe_the_same_machine() {
    assert_eq!(portable::hostname(), crate::hostname());
    assert!((1 << 20..u64::MAX).contains(&portable::memory_limit_bytes()));
    assert!(crate::anonymous_memory_bytes(Process::Current).unwrap() > 0);
}

#[test]
fn fallback_never_lowers_the_open_file_limit() {
    let before = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);

    let raised = portable::raise_open_file_limit();

    assert_eq!(raised, getrlimit(Resource::Nofile).current);
    assert!(raised.unwrap_or(u64::MAX) >= before);
}

#[test]
fn fallback_syncs_a_directory_through_its_descriptor() {
    let dir = TempDir::new("sync");
    std::fs::create_dir_all(dir.join("old/topic-0")).unwrap();
    std::fs::write(dir.join("old/topic-0/0.log"), "record").unwrap();
    let log_dir = File::open(dir.join("old")).unwrap();
    std::fs::rename(dir.join("old"), dir.join("new")).unwrap();

    portable::sync_file_system(&log_dir).unwrap();
}

#[test]
fn fallback_rejects_kernel_tls() {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();

    let error = portable::enable_kernel_tls(socket.as_fd()).unwrap_err();

    assert_eq!(error.kind(), ErrorKind::Unsupported);
    assert_eq!(error.to_string(), "kernel TLS is available only on Linux");
}

/// Runs itself again as the child of a shell, and kills that shell.
#[test]
fn fallback_ends_a_process_whose_parent_is_killed() {
    const CHILD_MARKER: &str = "THALWEG_TEST_IS_CHILD";
    const TEST_NAME: &str = "tests::fallback_ends_a_process_whose_parent_is_killed";

    if std::env::var_os(CHILD_MARKER).is_some() {
        portable::exit_with_parent().unwrap();
        println!("watching");
        std::thread::park_timeout(Duration::from_secs(30));
        println!("survived");
        return;
    }

    let mut shell = Command::new("sh")
        .args(["-c", r#""$0" --exact "$1" --nocapture & wait"#])
        .arg(std::env::current_exe().unwrap())
        .arg(TEST_NAME)
        .env(CHILD_MARKER, "1")
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(shell.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    let is_watching = lines.any(|line| line.ends_with("watching"));

    shell.kill().unwrap();
    shell.wait().unwrap();

    assert!(is_watching);
    assert!(!lines.any(|line| line.ends_with("survived")));
}
