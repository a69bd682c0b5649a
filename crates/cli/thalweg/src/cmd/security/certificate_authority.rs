//! A certificate authority (CA) that signs the certificates for the nodes and users of one cluster.

use super::files;
use super::name_constraints::NameConstraints;
use super::nodes::Node;
use cli_common::output::Failure;
use cli_common::time::now_ms;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::time::{Duration, SystemTime};

/// The file with the certificates of all trusted CAs: one, or two during a rotation.
pub(super) const CA_CERT_FILE: &str = "ca.pem";
pub(super) const CA_KEY_FILE: &str = "ca-key.pem";
/// The file with the new CA's key during a rotation.
pub(super) const NEXT_CA_KEY_FILE: &str = "next-ca-key.pem";

const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// How long the CA certificate and the certificates that it issues are valid. There is no revocation list, so use ACLs
/// to revoke a user's access before the certificate expires.
const CA_VALIDITY: Duration = DAY.saturating_mul(3650);
const CERT_VALIDITY: Duration = DAY.saturating_mul(825);

/// The public part of a CA.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct CaCertificate {
    /// Counts the cluster's CAs from 1. It is part of the CA's name, so that no two trusted CAs have the same name.
    pub(super) generation: u32,
    pub(super) constraints: NameConstraints,
    /// The end of the validity period, in milliseconds since the Unix epoch.
    pub(super) expires_at_ms: i64,
    pub(super) pem: String,
}

/// A CA with its private key.
pub(super) struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    pub(super) certificate: CaCertificate,
}

impl CertificateAuthority {
    /// Generates a CA.
    pub(super) fn new(
        generation: u32,
        constraints: NameConstraints,
    ) -> Result<CertificateAuthority, Failure> {
        let key = generate_key()?;
        let parameters = ca_params(generation, &constraints)?;
        let signed = parameters.self_signed(&key).map_err(certificate_failure)?;

        let certificate = CaCertificate {
            generation,
            constraints,
            expires_at_ms: parameters.not_after.unix_timestamp() * 1_000,
            pem: signed.pem(),
        };

        Ok(CertificateAuthority {
            issuer: Issuer::new(parameters, key),
            certificate,
        })
    }

    /// Loads the key that belongs to `certificate`.
    pub(super) fn load(
        certificate: &CaCertificate,
        key_path: &Path,
    ) -> Result<CertificateAuthority, Failure> {
        let key = KeyPair::from_pem(&files::read(key_path)?).map_err(|error| {
            Failure::msg(format!(
                "{} is not a private key: {error}",
                key_path.display()
            ))
        })?;

        if !is_certificate_of(&certificate.pem, &key) {
            return Err(Failure::msg(format!(
                "{} is not the key of this cluster's CA number {}: restore the right file",
                key_path.display(),
                certificate.generation
            )));
        }

        // The parameters follow from the generation and the constraints, so the certificate need not be parsed.
        let parameters = ca_params(certificate.generation, &certificate.constraints)?;
        Ok(CertificateAuthority {
            issuer: Issuer::new(parameters, key),
            certificate: certificate.clone(),
        })
    }

    /// Returns the CA's private key in PEM format.
    pub(super) fn private_key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Returns whether the CA expires before a certificate that it issues now.
    pub(super) fn expires_before_its_certificates(&self) -> bool {
        let remaining_ms = self.certificate.expires_at_ms.saturating_sub(now_ms());

        i128::from(remaining_ms) < CERT_VALIDITY.as_millis().cast_signed()
    }

    /// Returns a new private key for `node`, its certificate and the CA certificate, in PEM format.
    pub(super) fn issue_for_node(&self, node: &Node) -> Result<String, Failure> {
        self.certificate.constraints.check(node)?;

        let parameters = node_params(&node.name(), node.certificate_names())?;
        issue(&self.issuer, &self.certificate.pem, parameters)
    }

    /// Returns a new private key for a user, its certificate and the CA certificate, in PEM format.
    pub(super) fn issue_for_user(&self, name: &str) -> Result<String, Failure> {
        let mut parameters = cert_params(name, CERT_VALIDITY, Vec::new())?;
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];

        issue(&self.issuer, &self.certificate.pem, parameters)
    }
}

/// A CA that may sign for any host. The Helm chart uses one, because an upgrade can add hosts in any domain.
pub(crate) struct UnconstrainedCa {
    issuer: Issuer<'static, KeyPair>,
    pub(crate) certificate_pem: String,
}

impl UnconstrainedCa {
    /// Generates a CA with the common name `name`.
    pub(crate) fn generate(name: &str) -> Result<UnconstrainedCa, Failure> {
        let key = generate_key()?;
        let parameters = unconstrained_ca_params(name)?;
        let signed = parameters.self_signed(&key).map_err(certificate_failure)?;

        Ok(UnconstrainedCa {
            issuer: Issuer::new(parameters, key),
            certificate_pem: signed.pem(),
        })
    }

    /// Loads a CA that [`UnconstrainedCa::generate`] returned for the same `name`. Fails for any other CA, because
    /// its certificates would name the wrong issuer.
    pub(crate) fn load(
        name: &str,
        certificate_pem: String,
        key_pem: &str,
    ) -> Result<UnconstrainedCa, Failure> {
        let key = KeyPair::from_pem(key_pem)
            .map_err(|error| Failure::msg(format!("the key of {name} is invalid: {error}")))?;

        let has_name = certificate_contains(&certificate_pem, name.as_bytes());
        if !has_name || !is_certificate_of(&certificate_pem, &key) {
            return Err(Failure::msg(format!(
                "{name} does not hold the certificate and key that were generated for it: restore them"
            )));
        }

        Ok(UnconstrainedCa {
            issuer: Issuer::new(unconstrained_ca_params(name)?, key),
            certificate_pem,
        })
    }

    /// Returns the CA's private key in PEM format.
    pub(crate) fn private_key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Returns a new private key for the nodes on `hosts`, its certificate and the CA certificate, in PEM format.
    pub(crate) fn issue_for_nodes(
        &self,
        name: &str,
        hosts: Vec<String>,
    ) -> Result<String, Failure> {
        let parameters = node_params(name, hosts)?;
        issue(&self.issuer, &self.certificate_pem, parameters)
    }
}

/// Returns a new private key, its certificate and `ca_pem`, in PEM format.
fn issue(
    issuer: &Issuer<'static, KeyPair>,
    ca_pem: &str,
    mut parameters: CertificateParams,
) -> Result<String, Failure> {
    parameters.use_authority_key_identifier_extension = true;
    parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];

    let key = generate_key()?;
    let certificate = parameters
        .signed_by(&key, issuer)
        .map_err(certificate_failure)?;

    Ok(format!(
        "{}{}{ca_pem}",
        key.serialize_pem(),
        certificate.pem()
    ))
}

fn certificate_failure(error: rcgen::Error) -> Failure {
    Failure::msg(format!("failed to create a certificate: {error}"))
}

fn generate_key() -> Result<KeyPair, Failure> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(certificate_failure)
}

/// Returns whether the certificate in `pem` contains the public half of `key`.
fn is_certificate_of(pem: &str, key: &KeyPair) -> bool {
    certificate_contains(pem, key.public_key_raw())
}

/// Returns whether the DER encoding of a certificate in `pem` contains `part`, which must not be empty.
fn certificate_contains(pem: &str, part: &[u8]) -> bool {
    let Ok(store) = auth::KeyStore::read(pem.as_bytes(), auth::StoreKind::Pem, None, None) else {
        return false;
    };

    store
        .certificates
        .iter()
        .any(|der| der.windows(part.len()).any(|bytes| bytes == part))
}

fn ca_params(generation: u32, constraints: &NameConstraints) -> Result<CertificateParams, Failure> {
    let mut parameters = unconstrained_ca_params(&format!("Thalweg cluster CA {generation}"))?;
    parameters.name_constraints = Some(constraints.to_extension());

    Ok(parameters)
}

fn unconstrained_ca_params(name: &str) -> Result<CertificateParams, Failure> {
    let mut parameters = cert_params(name, CA_VALIDITY, Vec::new())?;
    parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];

    Ok(parameters)
}

fn node_params(name: &str, hosts: Vec<String>) -> Result<CertificateParams, Failure> {
    // A node both accepts connections and connects to other nodes.
    let mut parameters = cert_params(name, CERT_VALIDITY, hosts)?;
    parameters.extended_key_usages = vec![
        ExtendedKeyUsagePurpose::ClientAuth,
        ExtendedKeyUsagePurpose::ServerAuth,
    ];

    Ok(parameters)
}

fn cert_params(
    name: &str,
    validity: Duration,
    hosts: Vec<String>,
) -> Result<CertificateParams, Failure> {
    let mut parameters = CertificateParams::new(hosts).map_err(certificate_failure)?;
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);

    // Backdate the certificate by a day, so that machines whose clocks are behind still accept it.
    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(now_ms().unsigned_abs());
    parameters.not_before = (now - DAY).into();
    parameters.not_after = (now + validity).into();

    Ok(parameters)
}
