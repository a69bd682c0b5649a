//! Peer certificate verification. A certificate is accepted if it is signed by a trusted certificate, or if it is
//! itself in the truststore.
//!
//! Accepting certificates that are directly in the truststore matches Java. Many Kafka clusters rely on it: their nodes
//! use self-signed certificates and add them to each other's truststores.

use crate::version_1;
use auth::Version1Certificate;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use rustls::{DigitallySignedStruct, DistinguishedName, Error, RootCertStore, SignatureScheme};
use std::sync::Arc;

/// Verifies a server's certificate on the client side.
#[derive(Debug)]
pub(super) struct ServerVerifier {
    pub(super) roots: RootCertStore,
    pub(super) trusted_certificates: Vec<CertificateDer<'static>>,
    /// Whether the certificate must match the host name.
    pub(super) verify_hostname: bool,
    pub(super) algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // As in Java, a certificate that is itself in the truststore needs no issuer. Many clusters rely on
        // this for self-signed certificates.
        let needs_issuer = !self.trusted_certificates.contains(end_entity);

        if let Some(certificate) = Version1Certificate::parse(end_entity) {
            if needs_issuer {
                version_1::verify_issuer(&certificate, &self.roots, &self.algorithms, now)?;
            }
            if self.verify_hostname {
                version_1::verify_host(&certificate, server_name)?;
            }
            return Ok(ServerCertVerified::assertion());
        }

        let parsed = ParsedCertificate::try_from(end_entity)?;
        if needs_issuer {
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            )?;
        }
        if self.verify_hostname {
            verify_server_name(&parsed, server_name)?;
        }

        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Verifies a client's certificate on the listener side.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    inner: Arc<dyn ClientCertVerifier>,
    roots: Arc<RootCertStore>,
    truststore_certificates: Vec<CertificateDer<'static>>,
    algorithms: WebPkiSupportedAlgorithms,
    /// Whether a client without a certificate is rejected.
    pub(super) is_mandatory: bool,
}

impl ClientVerifier {
    /// Creates a verifier that requires a certificate. Fails if `roots` is empty.
    pub(super) fn new(
        roots: RootCertStore,
        truststore_certificates: Vec<CertificateDer<'static>>,
        provider: Arc<CryptoProvider>,
    ) -> Result<Self, VerifierBuilderError> {
        let roots = Arc::new(roots);
        let algorithms = provider.signature_verification_algorithms;
        let inner =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), provider).build()?;

        Ok(ClientVerifier {
            inner,
            roots,
            truststore_certificates,
            algorithms,
            is_mandatory: true,
        })
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn offer_client_auth(&self) -> bool {
        self.inner.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.is_mandatory
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        if self.truststore_certificates.contains(end_entity) {
            return Ok(ClientCertVerified::assertion());
        }

        if let Some(certificate) = Version1Certificate::parse(end_entity) {
            version_1::verify_issuer(&certificate, &self.roots, &self.algorithms, now)?;
            return Ok(ClientCertVerified::assertion());
        }

        self.inner
            .verify_client_cert(end_entity, intermediates, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

/// Checks that the key of a `certificate` of any version has signed the TLS 1.2 handshake `message`.
fn verify_tls12_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    match Version1Certificate::parse(certificate) {
        Some(parsed) => version_1::verify_tls12_signature(message, &parsed, signature, algorithms),
        None => crypto::verify_tls12_signature(message, certificate, signature, algorithms),
    }
}

/// Checks that the key of a `certificate` of any version has signed the TLS 1.3 handshake `message`.
fn verify_tls13_signature(
    message: &[u8],
    certificate: &CertificateDer<'_>,
    signature: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    match Version1Certificate::parse(certificate) {
        Some(parsed) => version_1::verify_tls13_signature(message, &parsed, signature, algorithms),
        None => crypto::verify_tls13_signature(message, certificate, signature, algorithms),
    }
}
