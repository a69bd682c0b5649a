//! Tests of X.509 version 1 certificates, which the TLS crate verifies itself.

use super::*;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};

const PROTOCOLS: [(&str, &SupportedProtocolVersion); 2] =
    [("TLSv1.2", &TLS12), ("TLSv1.3", &TLS13)];

fn test_data() -> std::path::PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../security/auth/testdata/version_1")
}

/// Runs a handshake in which both sides present a certificate. Returns the errors of both sides, as text.
async fn handshake_errors(
    dir: &Path,
    server: &str,
    client: &str,
    host: &str,
    protocol: &str,
) -> String {
    let configs = [
        ("ssl.client.auth", "required"),
        ("ssl.enabled.protocols", protocol),
    ];
    let server = TlsServer::new(tls_settings(dir, Some(server), &configs)).unwrap();
    let client = tls_client(dir, Some(client));

    let (client_socket, server_socket) = connected_sockets().await;
    let (accepted, connected) = tokio::join!(
        server.accept(server_socket),
        client.connect(host, client_socket)
    );

    let errors = accepted.err().into_iter().chain(connected.err());
    errors.map(|error| format!("{error:?}")).collect()
}

async fn connected_sockets() -> (tokio::net::TcpStream, tokio::net::TcpStream) {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = tokio::net::TcpStream::connect(listener.local_addr().unwrap())
        .await
        .unwrap();
    let (server, _) = listener.accept().await.unwrap();

    (client, server)
}

#[tokio::test]
async fn version_1_certificates_are_verified_in_both_roles() {
    let dir = test_data();

    for (protocol, _) in PROTOCOLS {
        assert_eq!(
            handshake_errors(&dir, "node.pem", "node.pem", "localhost", protocol).await,
            ""
        );
    }

    for (server, client, host, expected) in [
        ("node.pem", "node.pem", "other", "NotValidForName"),
        ("node.pem", "node.pem", "127.0.0.1", "NotValidForName"),
        ("expired.pem", "node.pem", "localhost", "Expired"),
        ("node.pem", "expired.pem", "localhost", "Expired"),
        ("other-issuer.pem", "node.pem", "localhost", "BadSignature"),
        ("node.pem", "other-issuer.pem", "localhost", "BadSignature"),
        ("sha1.pem", "node.pem", "localhost", "BadSignature"),
    ] {
        let errors = handshake_errors(&dir, server, client, host, "TLSv1.3").await;
        assert!(
            errors.contains(expected),
            "{server} {client} {host}: {errors}"
        );
    }
}

#[tokio::test]
async fn version_1_certificate_does_not_escape_name_constraints() {
    let dir = TempDir::new("tls-constrained");
    std::fs::copy(test_data().join("constrained-ca.pem"), dir.join("ca.pem")).unwrap();
    std::fs::copy(test_data().join("node.pem"), dir.join("node.pem")).unwrap();

    let errors = handshake_errors(&dir, "node.pem", "node.pem", "localhost", "TLSv1.3").await;
    assert!(errors.contains("UnknownIssuer"), "{errors}");
}

#[tokio::test]
#[expect(deprecated, reason = "the node uses this crypto provider")]
async fn version_1_certificate_is_useless_without_its_key() {
    let keystore = std::fs::read_to_string(test_data().join("node.pem")).unwrap();
    let (_, certificate) = keystore.split_once("-----END PRIVATE KEY-----\n").unwrap();
    let other_key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)
        .unwrap()
        .serialize_pem();

    let dir = TempDir::new("tls-other-key");
    std::fs::write(dir.join("node.pem"), format!("{other_key}{certificate}")).unwrap();
    let error = TlsServer::new(tls_settings(&dir, Some("node.pem"), &[])).unwrap_err();
    assert!(error.to_string().contains("KeyMismatch"), "{error}");

    let provider = Arc::new(ring::default_provider());
    let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(other_key.as_bytes()).unwrap();
    let identity = CertifiedKey::new(chain, provider.key_provider.load_private_key(key).unwrap());
    let resolver = Arc::new(SingleCertAndKey::from(identity));

    for (protocol, version) in PROTOCOLS {
        let config = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(Arc::clone(&resolver) as _);
        let server = tokio_rustls::TlsAcceptor::from(Arc::new(config));
        let client = tls_client(&test_data(), None);

        let (client_socket, server_socket) = connected_sockets().await;
        let (_, connected) = tokio::join!(
            server.accept(server_socket),
            client.connect("localhost", client_socket)
        );
        let error = format!("{:?}", connected.err());
        assert!(error.contains("BadSignature"), "{protocol}: {error}");
    }
}
