//! TLS support for the load generators and the minimal reference broker. A load generator uses TLS if the broker
//! address starts with `tls://`, so every load can run with or without TLS.
//! The load generator does not verify certificates, because it started the broker itself and verification would only
//! add time.

use conformance::error::{ErrorContext, TestError};
use rustls::client::Resumption;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::version::TLS13;
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, ServerConfig, SignatureScheme, StreamOwned};
use std::net::TcpStream;
use std::path::Path;
use std::sync::{Arc, LazyLock};

/// The address prefix of a TLS listener.
pub const TLS_SCHEME: &str = "tls://";

/// A client's connection.
pub type TlsClientStream = Box<StreamOwned<ClientConnection, TcpStream>>;

static CLIENT_CONFIG: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| {
    let builder = ClientConfig::builder_with_provider(crypto_provider()).with_protocol_versions(&[&TLS13]);
    let builder = builder.expect("the provider should support TLS 1.3").dangerous();
    let mut config = builder.with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate)).with_no_client_auth();
    // Make every handshake a full one, as for a new client.
    config.resumption = Resumption::disabled();
    Arc::new(config)
});

#[expect(deprecated, reason = "uses the same crypto provider as the node")]
fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { kx_groups: vec![X25519, SECP256R1, SECP384R1], ..ring::default_provider() })
}

/// Starts TLS 1.3 on a socket and waits for the handshake to complete.
pub fn handshake(mut socket: TcpStream) -> Result<TlsClientStream, TestError> {
    let name = ServerName::try_from("localhost").map_err(to_test_error)?;
    let mut connection = ClientConnection::new(Arc::clone(&CLIENT_CONFIG), name).map_err(to_test_error)?;
    while connection.is_handshaking() {
        connection.complete_io(&mut socket).context("performing a TLS handshake")?;
    }
    Ok(Box::new(StreamOwned::new(connection, socket)))
}

/// Returns the TLS server config for the minimal reference broker, using the key and certificate in a PEM file.
pub fn load_server_config(pem: &Path) -> Result<Arc<ServerConfig>, TestError> {
    let chain =
        CertificateDer::pem_file_iter(pem).and_then(Iterator::collect::<Result<Vec<_>, _>>).map_err(to_test_error);
    let key = PrivateKeyDer::from_pem_file(pem).map_err(to_test_error).context(pem.display())?;
    let builder = ServerConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(&[&TLS13])
        .map_err(to_test_error)?;
    let config = builder.with_no_client_auth().with_single_cert(chain.context(pem.display())?, key);
    config.map(Arc::new).map_err(to_test_error)
}

fn to_test_error(error: impl std::fmt::Display) -> TestError {
    TestError::Failed(error.to_string())
}

#[derive(Debug)]
struct AcceptAnyCertificate;

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crypto_provider().signature_verification_algorithms.supported_schemes()
    }
}
