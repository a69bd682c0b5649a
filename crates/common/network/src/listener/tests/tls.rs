//! Listener tests over TLS, with certificates from a test CA.

mod kernel;

use super::files::{answer, content, os_file};
use super::*;
use crate::transport::tls::{ReadAheadSocket, TlsClient, TlsSettings};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use rustls::version::{TLS12, TLS13};
use rustls::{ClientConfig, SupportedProtocolVersion};
use std::path::Path;
use test_util::Scratch;
use tokio_rustls::TlsStream;

/// A test CA that writes certificates to a directory.
struct TestCa(Issuer<'static, KeyPair>, String);

fn named(name: &str, hosts: &[&str]) -> CertificateParams {
    let hosts: Vec<String> = hosts.iter().map(|host| (*host).to_owned()).collect();
    let mut parameters = CertificateParams::new(hosts).expect("the names are in order");
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    parameters
}

impl TestCa {
    fn new() -> TestCa {
        let (key, mut parameters) = (KeyPair::generate().expect("a key"), named("Test CA", &[]));
        parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let certificate = parameters.self_signed(&key).expect("a certificate").pem();
        TestCa(Issuer::new(parameters, key), certificate)
    }

    /// Writes `ca.pem`, `node.pem` for `localhost`, and `alice.pem`.
    fn write(&self, folder: &Path) {
        let write = |name: &str, text: String| std::fs::write(folder.join(name), text).expect("writes");
        write("ca.pem", self.1.clone());
        for (name, hosts) in [("node", &["localhost"][..]), ("alice", &[])] {
            let key = KeyPair::generate().expect("a key");
            let certificate = named(name, hosts).signed_by(&key, &self.0).expect("a certificate");
            write(&format!("{name}.pem"), key.serialize_pem() + &certificate.pem());
        }
    }
}

/// Returns settings that trust the CA and present the certificate `own`, if given.
fn settings(folder: &Path, own: Option<&str>, further: &[(&str, &str)]) -> TlsSettings {
    let path = |name: &str| folder.join(name).display().to_string();
    let value = |name: &str| match name {
        "ssl.keystore.type" | "ssl.truststore.type" => Some("PEM".to_owned()),
        "ssl.keystore.location" => own.map(path),
        "ssl.truststore.location" => Some(path("ca.pem")),
        _ => further.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned()),
    };
    TlsSettings::read(&value).expect("the settings are in order")
}

fn secured(folder: &Path, further: &[(&str, &str)]) -> ListenerOptions {
    let tls = TlsServer::new(settings(folder, Some("node.pem"), further)).expect("the files are in order");
    ListenerOptions { tls: Some(tls), ..options() }
}

fn client(folder: &Path, own: Option<&str>) -> TlsClient {
    TlsClient::new(settings(folder, own, &[])).expect("the files are in order")
}

/// Sends an `e` frame and returns the response. With TLS 1.3, a client learns only on its first read that its
/// certificate was rejected.
async fn ask(running: &RunningListener, client: &TlsClient, host: &str) -> io::Result<Vec<u8>> {
    let mut stream = client.connect(host, running.connect().await).await?;
    stream.write_all(&framed(b"e!")).await?;
    read(&mut stream).await
}

async fn read(stream: &mut TlsStream<ReadAheadSocket>) -> io::Result<Vec<u8>> {
    let len = stream.read_i32().await?;
    let mut body = vec![0; usize::try_from(len).expect("a valid size")];
    stream.read_exact(&mut body).await?;
    Ok(body)
}

/// Regression test: a client that also offered P-384 was asked for a second ClientHello, which made the handshake ten
/// times as expensive for the node.
#[tokio::test]
async fn handshake_uses_x25519_without_hello_retry() {
    let folder = Scratch::new("tls-curve");
    TestCa::new().write(&folder);
    serving(secured(&folder, &[]), Rc::new(ScriptedService::default()), async |running: RunningListener| {
        let stream = client(&folder, None).connect("localhost", running.connect().await).await.expect("TLS begins");
        let connection = stream.get_ref().1;
        assert_eq!(connection.handshake_kind(), Some(rustls::HandshakeKind::Full));
        let group = connection.negotiated_key_exchange_group().expect("keys were exchanged").name();
        assert_eq!(group, rustls::NamedGroup::X25519);
    })
    .await;
}

/// Java and OpenSSL clients list AES-256 first, which is slower per byte.
#[tokio::test]
async fn server_cipher_preference_wins() {
    let folder = Scratch::new("tls-cipher");
    TestCa::new().write(&folder);
    let both = ("ssl.cipher.suites", "TLS_AES_256_GCM_SHA384,TLS_AES_128_GCM_SHA256");
    let client = TlsClient::new(settings(&folder, None, &[both])).expect("the files are in order");
    for (named, chosen) in [(&[][..], "TLS13_AES_128_GCM_SHA256"), (&[both], "TLS13_AES_256_GCM_SHA384")] {
        serving(secured(&folder, named), Rc::new(ScriptedService::default()), async |running: RunningListener| {
            let stream = client.connect("localhost", running.connect().await).await.expect("TLS begins");
            let suite = stream.get_ref().1.negotiated_cipher_suite().expect("they agreed on one").suite();
            assert_eq!(format!("{suite:?}"), chosen);
        })
        .await;
    }
}

#[expect(deprecated, reason = "the provider that the node has")]
fn with_one_curve(folder: &Path, version: &'static SupportedProtocolVersion) -> Arc<ClientConfig> {
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(folder.join("ca.pem")).expect("a certificate")).expect("it is in order");
    let provider = CryptoProvider { kx_groups: vec![ring::kx_group::SECP384R1], ..ring::default_provider() };
    let config = ClientConfig::builder_with_provider(Arc::new(provider)).with_protocol_versions(&[version]);
    Arc::new(config.expect("a version").with_root_certificates(roots).with_no_client_auth())
}

/// Regression test: clients that offer only P-384, as some security policies require, were rejected.
#[tokio::test]
async fn client_with_only_p_384_can_connect() {
    let folder = Scratch::new("tls-p-384");
    TestCa::new().write(&folder);
    serving(secured(&folder, &[]), Rc::new(ScriptedService::default()), async |running: RunningListener| {
        for version in [&TLS13, &TLS12] {
            let connector = tokio_rustls::TlsConnector::from(with_one_curve(&folder, version));
            let name = "localhost".try_into().expect("a name");
            let mut stream = connector.connect(name, running.connect().await).await.expect("TLS begins");
            let group = stream.get_ref().1.negotiated_key_exchange_group().expect("keys were exchanged").name();
            assert_eq!(group, rustls::NamedGroup::secp384r1);
            stream.write_all(&framed(b"e")).await.expect("writes");
            assert_eq!(stream.read_i32().await.expect("an echo"), 1);
        }
    })
    .await;
}

#[tokio::test]
async fn tls_carries_frames_and_files() {
    let folder = Scratch::new("tls-frames");
    TestCa::new().write(&folder);
    let content = content(3_000_000);
    for version in ["TLSv1.3", "TLSv1.2"] {
        let service = Rc::new(ScriptedService::default());
        let options = secured(&folder, &[("ssl.enabled.protocols", version), ("ssl.client.auth", "requested")]);
        serving(options, Rc::clone(&service), async |running: RunningListener| {
            let stream = running.connect().await;
            let mut stream = client(&folder, Some("alice.pem")).connect("localhost", stream).await.expect("TLS begins");
            stream.write_all(&framed(&[&b"e"[..], &content[..200_000]].concat())).await.expect("writes");
            assert_eq!(read(&mut stream).await.expect("an echo")[1..], content[..200_000]);
            let pieces = [(os_file(&content), 5, 2_500_000), (os_file(&content), 0, 10)];
            let expected = answer(&service, &[10, 3, 4], &pieces, &content);
            stream.write_all(&framed(b"f")).await.expect("writes");
            assert!(read(&mut stream).await.expect("files") == expected, "the files do not stand where they belong");
            assert_eq!(ask(&running, &client(&folder, None), "localhost").await.expect("nobody must"), b"e!");
        })
        .await;
        assert_eq!(*service.subjects.borrow(), [Some("CN=alice".to_owned()), None]);
    }
}

/// S34: a listener that requires client certificates enforces them, and a client verifies the server's identity.
#[tokio::test]
async fn s34_invalid_certificates_are_rejected() {
    let (folder, foreign) = (Scratch::new("tls-own"), Scratch::new("tls-foreign"));
    TestCa::new().write(&folder);
    TestCa::new().write(&foreign);
    let service = Rc::new(ScriptedService::default());
    let options = secured(&folder, &[("ssl.client.auth", "required")]);
    serving(options, Rc::clone(&service), async |running: RunningListener| {
        let alice = client(&folder, Some("alice.pem"));
        assert_eq!(ask(&running, &alice, "localhost").await.expect("she is known"), b"e!");
        assert!(ask(&running, &alice, "other.example").await.is_err(), "the certificate is for localhost");
        assert!(ask(&running, &client(&folder, None), "localhost").await.is_err(), "a certificate is required");
        assert!(ask(&running, &client(&foreign, None), "localhost").await.is_err(), "the node is a stranger");
        let forged = std::fs::read(foreign.join("alice.pem")).expect("reads");
        std::fs::write(folder.join("forged.pem"), forged).expect("writes");
        let forged = client(&folder, Some("forged.pem"));
        assert!(ask(&running, &forged, "localhost").await.is_err(), "another authority's alice is another");
        let any_host = TlsClient::new(settings(&folder, Some("alice.pem"), &[]).without_host_check());
        let any_host = any_host.expect("the files are in order");
        assert_eq!(ask(&running, &any_host, "other.example").await.expect("it does not look"), b"e!");
        // Send plaintext frames to the TLS port.
        let mut stream = running.connect().await;
        stream.write_all(&framed(b"e")).await.expect("writes");
        while !is_closed(&mut stream).await {}
    })
    .await;
    assert_eq!(service.calls.get(), 2, "nobody else was heard");
}

/// Self-signed certificates without a CA: each side has the other's in its truststore, as in many Kafka clusters.
#[tokio::test]
async fn self_signed_certificate_in_truststore_is_accepted() {
    let folder = Scratch::new("tls-pinned");
    let key = KeyPair::generate().expect("a key");
    let mut parameters = named("node", &["localhost"]);
    parameters.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let certificate = parameters.self_signed(&key).expect("a certificate").pem();
    std::fs::write(folder.join("ca.pem"), &certificate).expect("writes");
    std::fs::write(folder.join("node.pem"), key.serialize_pem() + &certificate).expect("writes");
    let options = secured(&folder, &[("ssl.client.auth", "required")]);
    serving(options, Rc::default(), async |running: RunningListener| {
        let both = client(&folder, Some("node.pem"));
        assert_eq!(ask(&running, &both, "localhost").await.expect("it is known"), b"e!");
        assert!(ask(&running, &both, "other.example").await.is_err(), "it is for localhost all the same");
    })
    .await;
}

#[tokio::test]
async fn replaced_certificate_files_apply_to_new_connections() {
    let folder = Scratch::new("tls-replaced");
    TestCa::new().write(&folder);
    let options = secured(&folder, &[]);
    let tls = options.tls.clone().expect("it has TLS");
    serving(options, Rc::default(), async |running: RunningListener| {
        let before = client(&folder, None);
        let mut open = before.connect("localhost", running.connect().await).await.expect("TLS begins");
        TestCa::new().write(&folder);
        let after = client(&folder, None);
        assert!(ask(&running, &after, "localhost").await.is_err(), "nobody has looked yet");
        tls.refresh();
        assert_eq!(ask(&running, &after, "localhost").await.expect("the new certificate"), b"e!");
        assert!(ask(&running, &before, "localhost").await.is_err());
        open.write_all(&framed(b"e")).await.expect("writes");
        assert_eq!(read(&mut open).await.expect("it stays open"), b"e");
        // An unreadable certificate leaves the previous one in use.
        std::fs::write(folder.join("node.pem"), "half a file").expect("writes");
        tls.refresh();
        assert_eq!(ask(&running, &after, "localhost").await.expect("the last good one"), b"e!");
    })
    .await;
}

/// S13: a client that stalls its handshake cannot hold a socket for long.
#[tokio::test(start_paused = true)]
async fn s13_stalled_handshake_times_out() {
    let folder = Scratch::new("tls-silent");
    TestCa::new().write(&folder);
    serving(secured(&folder, &[]), Rc::default(), async |running: RunningListener| {
        let mut stream = running.connect().await;
        stream.write_all(&[22, 3, 1]).await.expect("writes");
        assert!(is_closed(&mut stream).await);
    })
    .await;
}
