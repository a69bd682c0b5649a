//! Tests of listeners with kernel TLS enabled. If the kernel does not support TLS, they verify the fallback to rustls.
//! `tests/kernel-tls` runs them on a kernel with TLS support.

use super::*;
use std::sync::atomic::{AtomicUsize, Ordering};

const KERNEL_TLS_ENABLED: (&str, &str) = ("thalweg.ssl.kernel.enable", "true");

/// Returns whether the kernel supports TLS. Call this after a handshake, because the first handshake may load the
/// kernel's TLS module.
fn kernel_has_tls() -> bool {
    let protocols = std::fs::read_to_string("/proc/sys/net/ipv4/tcp_available_ulp")
        .expect("the kernel should list its upper layer protocols");
    protocols
        .split_whitespace()
        .any(|protocol| protocol == "tls")
}

/// A file that counts the sends that use its file descriptor directly.
#[derive(Debug)]
struct SendCountingFile(Arc<dyn SendFile>, AtomicUsize);

impl SendFile for SendCountingFile {
    fn with_fd(
        &self,
        send: &mut dyn FnMut(BorrowedFd<'_>) -> io::Result<usize>,
    ) -> Option<io::Result<usize>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        self.0.with_fd(send)
    }

    fn read_at(&self, position: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.0.read_at(position, buf)
    }
}

#[tokio::test]
async fn every_cipher_supports_frames_and_sendfile() {
    let dir = TempDir::new("ktls-frames");
    TestCa::new().write_pem_files(&dir);
    let content = test_content(3_000_000);
    for cipher in [
        "AES_128_GCM_SHA256",
        "AES_256_GCM_SHA384",
        "CHACHA20_POLY1305_SHA256",
    ] {
        for (version, family) in [("TLSv1.3", "TLS"), ("TLSv1.2", "TLS_ECDHE_ECDSA_WITH")] {
            let suite = format!("{family}_{cipher}");
            let configs = [
                ("ssl.enabled.protocols", version),
                ("ssl.cipher.suites", &suite),
            ];
            let options = tls_listener_options(
                &dir,
                &[
                    &configs[..],
                    &[("ssl.client.auth", "required"), KERNEL_TLS_ENABLED],
                ]
                .concat(),
            );
            let service = Rc::new(ScriptedService::default());
            let file = Arc::new(SendCountingFile(os_file(&content), AtomicUsize::new(0)));
            with_listener(
                options,
                Rc::clone(&service),
                async |running: RunningListener| {
                    let alice = tls_client(&dir, Some("alice.pem"));
                    let mut stream = alice
                        .connect("localhost", running.connect().await)
                        .await
                        .expect("TLS begins");
                    // With TLS 1.3, this request reaches the socket before the listener has read the client's last
                    // handshake message.
                    stream
                        .write_all(&with_size_prefix(
                            &[&b"e"[..], &content[..200_000]].concat(),
                        ))
                        .await
                        .expect("writes");
                    assert_eq!(
                        read_frame(&mut stream)
                            .await
                            .expect("the echo should arrive")[1..],
                        content[..200_000],
                        "{suite}"
                    );
                    let ranges = [
                        (Arc::clone(&file) as Arc<dyn SendFile>, 5, 2_500_000),
                        (os_file(&content), 0, 10),
                    ];
                    let expected = set_up_response(&service, &[10, 3, 0], &ranges, &content);
                    stream
                        .write_all(&with_size_prefix(b"f"))
                        .await
                        .expect("writes");
                    assert!(
                        read_frame(&mut stream).await.expect("files") == expected,
                        "{suite}: the file ranges in the response are wrong"
                    );
                },
            )
            .await;
            assert_eq!(
                file.1.load(Ordering::Relaxed) > 0,
                kernel_has_tls(),
                "{suite}: sendfile should be used only with kernel TLS"
            );
            assert_eq!(
                *service.cert_subjects.borrow(),
                [Some("CN=alice".to_owned())]
            );
        }
    }
}

#[tokio::test]
async fn close_notify_is_sent_after_pending_responses() {
    let dir = TempDir::new("ktls-goodbye");
    TestCa::new().write_pem_files(&dir);
    with_listener(
        tls_listener_options(&dir, &[KERNEL_TLS_ENABLED]),
        Rc::default(),
        async |running: RunningListener| {
            let mut stream = tls_client(&dir, None)
                .connect("localhost", running.connect().await)
                .await
                .expect("TLS begins");
            stream
                .write_all(&with_size_prefix(b"e!"))
                .await
                .expect("writes");
            // Send close_notify but keep the socket open, so that the listener can detect the close only from the TLS
            // alert.
            stream.get_mut().1.send_close_notify();
            stream.flush().await.expect("writes");
            assert_eq!(
                read_frame(&mut stream)
                    .await
                    .expect("the echo should arrive"),
                b"e!"
            );
            assert_eq!(
                stream
                    .read(&mut [0])
                    .await
                    .expect("the listener should send close_notify"),
                0
            );
        },
    )
    .await;
}

#[tokio::test]
async fn key_update_request_does_not_hang_client() {
    let dir = TempDir::new("ktls-new-keys");
    TestCa::new().write_pem_files(&dir);
    with_listener(
        tls_listener_options(&dir, &[KERNEL_TLS_ENABLED]),
        Rc::default(),
        async |running: RunningListener| {
            let client = tls_client(&dir, None);
            let mut stream = client
                .connect("localhost", running.connect().await)
                .await
                .expect("TLS begins");
            let TlsStream::Client(client_stream) = &mut stream else {
                panic!("expected a client stream")
            };
            client_stream
                .get_mut()
                .1
                .refresh_traffic_keys()
                .expect("TLS 1.3 should support key updates");
            stream
                .write_all(&with_size_prefix(b"e!"))
                .await
                .expect("writes");
            assert_eq!(
                read_frame(&mut stream).await.is_err(),
                kernel_has_tls(),
                "a key update should close the connection only with kernel TLS"
            );
            assert_eq!(
                send_echo(&running, &client, "localhost")
                    .await
                    .expect("the client should reconnect"),
                b"e!"
            );
        },
    )
    .await;
}

/// The connection can switch to kernel TLS only if rustls has read the whole handshake and no bytes beyond it.
#[tokio::test]
async fn handshake_reads_one_tls_record_at_a_time() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("the listener should bind");
    let mut sender = TcpStream::connect(
        listener
            .local_addr()
            .expect("the listener should have an address"),
    )
    .await
    .expect("the client should connect");
    let records = [[22, 3, 3, 0, 2, 7, 7], [23, 3, 3, 0, 2, 8, 8]].concat();
    sender.write_all(&records).await.expect("writes");
    let mut below = ReadAheadSocket::reading_one_record_at_a_time(
        listener
            .accept()
            .await
            .expect("the client should connect")
            .0,
    );
    let mut buffer = [0; 100];
    assert_eq!(
        below
            .read(&mut buffer)
            .await
            .expect("the record header should be read"),
        5
    );
    assert_eq!(
        below
            .read(&mut buffer[5..])
            .await
            .expect("the record body should be read"),
        2
    );
    assert!(below.enable_read_ahead());
    below
        .into_socket()
        .read_exact(&mut buffer[7..14])
        .await
        .expect("the second record should still be in the socket");
    assert_eq!(buffer[..14], records);
}
