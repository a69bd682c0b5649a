//! Listener tests over TLS, with certificates from a test CA.

mod kernel_tls;
mod renewal;
mod version_1;

use super::files::{os_file, set_up_response, test_content};
use super::*;
use ::tls::{ReadAheadSocket, TlsClient, TlsSettings};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};
use std::path::Path;
use test_util::TempDir;
use tokio_rustls::TlsStream;

/// A test CA that writes certificates to a directory.
struct TestCa(Issuer<'static, KeyPair>, String);

fn cert_params(name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let mut parameters = CertificateParams::new(hosts).expect("the host names should be valid");
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

impl TestCa {
    fn new() -> TestCa {
        let (key, mut parameters) = (
            KeyPair::generate().expect("the key should be generated"),
            cert_params("Test CA", &[]),
        );
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = parameters
            .self_signed(&key)
            .expect("the certificate should be signed")
            .pem();
        TestCa(Issuer::new(parameters, key), certificate)
    }

    /// Writes `ca.pem`, `node.pem` for `localhost`, and `alice.pem`.
    fn write_pem_files(&self, dir: &Path) {
        let write =
            |name: &str, text: String| std::fs::write(dir.join(name), text).expect("writes");
        write("ca.pem", self.1.clone());
        for (name, hosts) in [("node", &["localhost"][..]), ("alice", &[])] {
            let key = KeyPair::generate().expect("the key should be generated");
            let certificate = cert_params(name, hosts)
                .signed_by(&key, &self.0)
                .expect("the certificate should be signed");
            write(
                &format!("{name}.pem"),
                key.serialize_pem() + &certificate.pem(),
            );
        }
    }
}

/// Returns TLS settings that trust the test CA. If `identity` is given, it names the certificate to present to the
/// peer.
fn tls_settings(dir: &Path, identity: Option<&str>, further: &[(&str, &str)]) -> TlsSettings {
    let path = |name: &str| dir.join(name).display().to_string();
    let value = |name: &str| match name {
        "ssl.keystore.type" | "ssl.truststore.type" => Some("PEM".to_owned()),
        "ssl.keystore.location" => identity.map(path),
        "ssl.truststore.location" => Some(path("ca.pem")),
        _ => further
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, value)| (*value).to_owned()),
    };
    TlsSettings::from_configs(&value).expect("the settings should be valid")
}

fn tls_listener_options(dir: &Path, further: &[(&str, &str)]) -> ListenerOptions {
    let tls = TlsServer::new(tls_settings(dir, Some("node.pem"), further))
        .expect("the TLS files should be valid");
    ListenerOptions {
        tls: Some(tls),
        ..test_listener_options()
    }
}

fn tls_client(dir: &Path, identity: Option<&str>) -> TlsClient {
    TlsClient::new(tls_settings(dir, identity, &[])).expect("the TLS files should be valid")
}

/// Sends an echo request and returns the response. The round trip is needed because with TLS 1.3, a client does not
/// learn that its certificate was rejected until its first read.
async fn send_echo(
    running: &RunningListener,
    client: &TlsClient,
    host: &str,
) -> io::Result<Vec<u8>> {
    let mut stream = client.connect(host, running.connect().await).await?;
    stream.write_all(&with_size_prefix(b"e!")).await?;
    read_frame(&mut stream).await
}

async fn read_frame(stream: &mut TlsStream<ReadAheadSocket>) -> io::Result<Vec<u8>> {
    let len = stream.read_i32().await?;
    let mut body = vec![0; usize::try_from(len).expect("the size should not be negative")];
    stream.read_exact(&mut body).await?;
    Ok(body)
}

/// Regression test: the server used to request a second ClientHello from clients that offered P-384 among their curves,
/// which made the handshake ten times as expensive for the server.
#[tokio::test]
async fn handshake_uses_x25519_without_hello_retry() {
    let dir = TempDir::new("tls-curve");
    TestCa::new().write_pem_files(&dir);
    with_listener(
        tls_listener_options(&dir, &[]),
        Rc::new(ScriptedService::default()),
        async |running: RunningListener| {
            let stream = tls_client(&dir, None)
                .connect("localhost", running.connect().await)
                .await
                .expect("TLS begins");
            let connection = stream.get_ref().1;
            assert_eq!(
                connection.handshake_kind(),
                Some(rustls::HandshakeKind::Full)
            );
            let group = connection
                .negotiated_key_exchange_group()
                .expect("a key exchange group should be negotiated")
                .name();
            assert_eq!(group, rustls::NamedGroup::X25519);
        },
    )
    .await;
}

/// The server's cipher order must take precedence, because Java and OpenSSL clients list AES-256 first, which is slower
/// per byte than AES-128.
#[tokio::test]
async fn server_cipher_preference_wins() {
    let dir = TempDir::new("tls-cipher");
    TestCa::new().write_pem_files(&dir);
    let both = (
        "ssl.cipher.suites",
        "TLS_AES_256_GCM_SHA384,TLS_AES_128_GCM_SHA256",
    );
    let client =
        TlsClient::new(tls_settings(&dir, None, &[both])).expect("the TLS files should be valid");
    for (named, chosen) in [
        (&[][..], "TLS13_AES_128_GCM_SHA256"),
        (&[both], "TLS13_AES_256_GCM_SHA384"),
    ] {
        with_listener(
            tls_listener_options(&dir, named),
            Rc::new(ScriptedService::default()),
            async |running: RunningListener| {
                let stream = client
                    .connect("localhost", running.connect().await)
                    .await
                    .expect("TLS begins");
                let suite = stream
                    .get_ref()
                    .1
                    .negotiated_cipher_suite()
                    .expect("a cipher suite should be negotiated")
                    .suite();
                assert_eq!(format!("{suite:?}"), chosen);
            },
        )
        .await;
    }
}

#[expect(
    deprecated,
    reason = "the test uses the same crypto provider as the node"
)]
fn single_curve_client_config(
    dir: &Path,
    version: &'static SupportedProtocolVersion,
) -> Arc<ClientConfig> {
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(
            CertificateDer::from_pem_file(dir.join("ca.pem"))
                .expect("the certificate should be signed"),
        )
        .expect("the CA certificate should be valid");
    let provider = CryptoProvider {
        kx_groups: vec![ring::kx_group::SECP384R1],
        ..ring::default_provider()
    };
    let config =
        ClientConfig::builder_with_provider(Arc::new(provider)).with_protocol_versions(&[version]);
    Arc::new(
        config
            .expect("the protocol version should be supported")
            .with_root_certificates(roots)
            .with_no_client_auth(),
    )
}

/// Regression test: clients that offer only P-384, as some security policies require, were rejected.
#[tokio::test]
async fn client_with_only_p_384_can_connect() {
    let dir = TempDir::new("tls-p-384");
    TestCa::new().write_pem_files(&dir);
    with_listener(
        tls_listener_options(&dir, &[]),
        Rc::new(ScriptedService::default()),
        async |running: RunningListener| {
            for version in [&TLS13, &TLS12] {
                let connector =
                    tokio_rustls::TlsConnector::from(single_curve_client_config(&dir, version));
                let name = "localhost"
                    .try_into()
                    .expect("the server name should be valid");
                let mut stream = connector
                    .connect(name, running.connect().await)
                    .await
                    .expect("TLS begins");
                let group = stream
                    .get_ref()
                    .1
                    .negotiated_key_exchange_group()
                    .expect("a key exchange group should be negotiated")
                    .name();
                assert_eq!(group, rustls::NamedGroup::secp384r1);
                stream
                    .write_all(&with_size_prefix(b"e"))
                    .await
                    .expect("writes");
                assert_eq!(stream.read_i32().await.expect("the echo should arrive"), 1);
            }
        },
    )
    .await;
}

#[tokio::test]
async fn frames_and_file_ranges_arrive_intact_over_tls() {
    let dir = TempDir::new("tls-frames");
    TestCa::new().write_pem_files(&dir);
    let content = test_content(3_000_000);
    for version in ["TLSv1.3", "TLSv1.2"] {
        let service = Rc::new(ScriptedService::default());
        let options = tls_listener_options(
            &dir,
            &[
                ("ssl.enabled.protocols", version),
                ("ssl.client.auth", "requested"),
            ],
        );
        with_listener(
            options,
            Rc::clone(&service),
            async |running: RunningListener| {
                let stream = running.connect().await;
                let mut stream = tls_client(&dir, Some("alice.pem"))
                    .connect("localhost", stream)
                    .await
                    .expect("TLS begins");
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
                    content[..200_000]
                );
                let file_ranges = [
                    (os_file(&content), 5, 2_500_000),
                    (os_file(&content), 0, 10),
                ];
                let expected = set_up_response(&service, &[10, 3, 4], &file_ranges, &content);
                stream
                    .write_all(&with_size_prefix(b"f"))
                    .await
                    .expect("writes");
                assert!(
                    read_frame(&mut stream).await.expect("files") == expected,
                    "the file ranges are misplaced in the response"
                );
                assert_eq!(
                    send_echo(&running, &tls_client(&dir, None), "localhost")
                        .await
                        .expect("a client certificate should not be required"),
                    b"e!"
                );
            },
        )
        .await;
        assert_eq!(
            *service.cert_subjects.borrow(),
            [Some("CN=alice".to_owned()), None]
        );
    }
}

/// A listener that requires client certificates must reject clients without a valid one, and a client must verify the
/// server's identity.
/// Covers attack S34 of `docs/internals/attacks.md`.
#[tokio::test]
async fn invalid_certificates_are_rejected() {
    let (dir, foreign) = (TempDir::new("tls-own"), TempDir::new("tls-foreign"));
    TestCa::new().write_pem_files(&dir);
    TestCa::new().write_pem_files(&foreign);
    let service = Rc::new(ScriptedService::default());
    let options = tls_listener_options(&dir, &[("ssl.client.auth", "required")]);
    with_listener(
        options,
        Rc::clone(&service),
        async |running: RunningListener| {
            let alice = tls_client(&dir, Some("alice.pem"));
            assert_eq!(
                send_echo(&running, &alice, "localhost")
                    .await
                    .expect("alice's certificate should be accepted"),
                b"e!"
            );
            assert!(
                send_echo(&running, &alice, "other.example").await.is_err(),
                "the certificate should be valid only for localhost"
            );
            assert!(
                send_echo(&running, &tls_client(&dir, None), "localhost")
                    .await
                    .is_err(),
                "a client certificate should be required"
            );
            assert!(
                send_echo(&running, &tls_client(&foreign, None), "localhost")
                    .await
                    .is_err(),
                "the client should not trust the node's CA"
            );
            let forged = std::fs::read(foreign.join("alice.pem")).expect("reads");
            std::fs::write(dir.join("forged.pem"), forged).expect("writes");
            let forged = tls_client(&dir, Some("forged.pem"));
            assert!(
                send_echo(&running, &forged, "localhost").await.is_err(),
                "a certificate for alice from another CA should be rejected"
            );
            let any_host = TlsClient::new(
                tls_settings(&dir, Some("alice.pem"), &[]).skip_hostname_verification(),
            );
            let any_host = any_host.expect("the TLS files should be valid");
            assert_eq!(
                send_echo(&running, &any_host, "other.example")
                    .await
                    .expect("the host name should not be verified"),
                b"e!"
            );
            // Send plaintext frames to the TLS port.
            let mut stream = running.connect().await;
            stream
                .write_all(&with_size_prefix(b"e"))
                .await
                .expect("writes");
            while !is_closed(&mut stream).await {}
        },
    )
    .await;
    assert_eq!(
        service.call_count.get(),
        2,
        "rejected clients should not reach the service"
    );
}

/// Tests self-signed certificates without a CA. Each side has the other side's certificate in its truststore, as in
/// many Kafka clusters.
#[tokio::test]
async fn self_signed_certificate_in_truststore_is_accepted() {
    let dir = TempDir::new("tls-pinned");
    let key = KeyPair::generate().expect("the key should be generated");
    let mut parameters = cert_params("node", &["localhost"]);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let certificate = parameters
        .self_signed(&key)
        .expect("the certificate should be signed")
        .pem();
    std::fs::write(dir.join("ca.pem"), &certificate).expect("writes");
    std::fs::write(dir.join("node.pem"), key.serialize_pem() + &certificate).expect("writes");
    let options = tls_listener_options(&dir, &[("ssl.client.auth", "required")]);
    with_listener(options, Rc::default(), async |running: RunningListener| {
        let both = tls_client(&dir, Some("node.pem"));
        assert_eq!(
            send_echo(&running, &both, "localhost")
                .await
                .expect("the self-signed certificate should be trusted"),
            b"e!"
        );
        assert!(
            send_echo(&running, &both, "other.example").await.is_err(),
            "the host name should still be verified"
        );
    })
    .await;
}

#[tokio::test]
async fn replaced_certificate_files_apply_to_new_connections() {
    let dir = TempDir::new("tls-replaced");
    TestCa::new().write_pem_files(&dir);
    let options = tls_listener_options(&dir, &[]);
    let tls = options.tls.clone().expect("the listener should have TLS");
    with_listener(options, Rc::default(), async |running: RunningListener| {
        // A client reloads its files too, so give this one a copy that is not replaced.
        let old_dir = TempDir::new("tls-replaced-old");
        std::fs::copy(dir.join("ca.pem"), old_dir.join("ca.pem")).expect("copies");
        let before = tls_client(&old_dir, None);
        let mut open = before
            .connect("localhost", running.connect().await)
            .await
            .expect("TLS begins");
        TestCa::new().write_pem_files(&dir);
        let after = tls_client(&dir, None);
        assert!(
            send_echo(&running, &after, "localhost").await.is_err(),
            "the new files should not be loaded yet"
        );
        tls.reload_if_changed();
        assert_eq!(
            send_echo(&running, &after, "localhost")
                .await
                .expect("the new certificate should be in use"),
            b"e!"
        );
        assert!(send_echo(&running, &before, "localhost").await.is_err());
        open.write_all(&with_size_prefix(b"e"))
            .await
            .expect("writes");
        assert_eq!(
            read_frame(&mut open)
                .await
                .expect("the existing connection should stay open"),
            b"e"
        );
        // An unreadable certificate leaves the previous one in use.
        std::fs::write(dir.join("node.pem"), "half a file").expect("writes");
        tls.reload_if_changed();
        assert_eq!(
            send_echo(&running, &after, "localhost")
                .await
                .expect("the last valid certificate should stay in use"),
            b"e!"
        );
    })
    .await;
}

#[tokio::test]
async fn client_uses_renewed_files_without_an_explicit_reload() {
    let dir = TempDir::new("tls-client-renewal");
    TestCa::new().write_pem_files(&dir);
    let client = tls_client(&dir, Some("alice.pem"));
    TestCa::new().write_pem_files(&dir);
    // Set the modification time, because the new file may have the size and the coarse timestamp of the old one.
    let key_store = std::fs::File::options()
        .write(true)
        .open(dir.join("alice.pem"))
        .expect("opens");
    key_store
        .set_modified(std::time::SystemTime::UNIX_EPOCH)
        .expect("the time should be set");
    let options = tls_listener_options(&dir, &[("ssl.client.auth", "required")]);
    with_listener(
        options,
        Rc::new(ScriptedService::default()),
        async |running: RunningListener| {
            assert_eq!(
                send_echo(&running, &client, "localhost")
                    .await
                    .expect("the new CA should be in use"),
                b"e!"
            );
        },
    )
    .await;
}

/// A client that stalls during the TLS handshake must not be able to hold a socket for long.
/// Covers attack S13 of `docs/internals/attacks.md`.
#[tokio::test(start_paused = true)]
async fn stalled_tls_handshake_times_out() {
    let dir = TempDir::new("tls-silent");
    TestCa::new().write_pem_files(&dir);
    with_listener(
        tls_listener_options(&dir, &[]),
        Rc::default(),
        async |running: RunningListener| {
            let mut stream = running.connect().await;
            stream.write_all(&[22, 3, 1]).await.expect("writes");
            assert!(is_closed(&mut stream).await);
        },
    )
    .await;
}
