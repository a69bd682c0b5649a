//! Verifies X.509 version 1 certificates, which rustls rejects. `openssl x509 -req` created them by default before
//! OpenSSL 3.2, so many Kafka clusters have them.
//!
//! Such a certificate gets the checks of a version 3 certificate without extensions, with the same algorithms. Two
//! rules differ:
//!
//! - Its issuer must be in the truststore and have no name constraints. Intermediate certificates are not followed.
//! - It cannot have a subjectAltName, so the host must equal its common name (RFC 6125, section 6.4.4).

use auth::{PublicKey, Version1Certificate};
use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls13_signature_with_raw_key};
use rustls::pki_types::{
    ServerName, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer, UnixTime,
};
use rustls::{CertificateError, DigitallySignedStruct, Error, PeerMisbehaved, RootCertStore};

/// Checks that `certificate` is valid at `now`, and that one of `roots` has signed it with one of `algorithms`.
pub(super) fn verify_issuer(
    certificate: &Version1Certificate<'_>,
    roots: &RootCertStore,
    algorithms: &WebPkiSupportedAlgorithms,
    now: UnixTime,
) -> Result<(), Error> {
    let now_secs = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now_secs < *certificate.validity_secs.start() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now_secs > *certificate.validity_secs.end() {
        return Err(CertificateError::Expired.into());
    }

    let mut candidates = algorithms.all.to_vec();
    candidates.retain(|algorithm| {
        algorithm.signature_alg_id().as_ref() == certificate.signature_algorithm
    });

    // Several roots have the same name while a CA's key is replaced.
    let mut error = CertificateError::UnknownIssuer;
    for root in &roots.roots {
        // Name constraints are not evaluated here, so a CA that has them cannot vouch for the certificate.
        if root.subject.as_ref() != certificate.issuer || root.name_constraints.is_some() {
            continue;
        }
        let Some(key) = PublicKey::parse(root.subject_public_key_info.as_ref()) else {
            continue;
        };

        if is_signed_by(
            &key,
            &candidates,
            certificate.signed_bytes,
            certificate.signature,
        ) {
            return Ok(());
        }
        error = CertificateError::BadSignature;
    }

    Err(error.into())
}

/// Checks that the common name of `certificate` is the DNS name `host`. Wildcards and IP addresses never match.
pub(super) fn verify_host(
    certificate: &Version1Certificate<'_>,
    host: &ServerName<'_>,
) -> Result<(), Error> {
    if let ServerName::DnsName(host) = host
        && let Some(common_name) = &certificate.common_name
        && common_name.eq_ignore_ascii_case(host.as_ref())
    {
        return Ok(());
    }

    Err(CertificateError::NotValidForName.into())
}

/// Checks that the key of `certificate` has signed the TLS 1.2 handshake `message`.
pub(super) fn verify_tls12_signature(
    message: &[u8],
    certificate: &Version1Certificate<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    // In TLS 1.2, a scheme does not name the curve, so it stands for several algorithms.
    let mut schemes = algorithms.mapping.iter();
    let Some((_, candidates)) = schemes.find(|(scheme, _)| *scheme == signed.scheme) else {
        return Err(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme.into());
    };

    if is_signed_by(
        &certificate.public_key,
        candidates,
        message,
        signed.signature(),
    ) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

/// Checks that the key of `certificate` has signed the TLS 1.3 handshake `message`.
pub(super) fn verify_tls13_signature(
    message: &[u8],
    certificate: &Version1Certificate<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let key = SubjectPublicKeyInfoDer::from(certificate.public_key_info);

    verify_tls13_signature_with_raw_key(message, &key, signed, algorithms)
}

/// Returns whether `signature` is valid under one of the `candidates` that is meant for the type of `key`.
fn is_signed_by(
    key: &PublicKey<'_>,
    candidates: &[&dyn SignatureVerificationAlgorithm],
    message: &[u8],
    signature: &[u8],
) -> bool {
    candidates
        .iter()
        .filter(|algorithm| algorithm.public_key_alg_id().as_ref() == key.algorithm)
        .any(|algorithm| {
            algorithm
                .verify_signature(key.bytes, message, signature)
                .is_ok()
        })
}
