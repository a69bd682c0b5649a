//! A certificate authority that signs the certificates for the nodes and users of one cluster.

use cli_common::output::Failure;
use cli_common::time::now_ms;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use std::path::Path;
use std::time::{Duration, SystemTime};

/// File names of the CA's certificate and key.
pub(super) const CA_CERT_FILE: &str = "ca.pem";
pub(super) const CA_KEY_FILE: &str = "ca-key.pem";

const CA_COMMON_NAME: &str = "Thalweg cluster CA";
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
/// How long the CA certificate and the certificates that it issues are valid, in days. There is no revocation list, so
/// use ACLs to revoke a user's access before the certificate expires.
const CA_VALIDITY_DAYS: u32 = 3650;
const CERT_VALIDITY_DAYS: u32 = 825;

/// A certificate authority and its private key.
pub(super) struct CertificateAuthority {
    issuer: Issuer<'static, KeyPair>,
    certificate_pem: String,
}

fn certificate_failure(error: rcgen::Error) -> Failure {
    Failure::msg(format!("failed to create a certificate: {error}"))
}

impl CertificateAuthority {
    /// Generates a new certificate authority.
    pub(super) fn new() -> Result<CertificateAuthority, Failure> {
        let (key, parameters) = (
            KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(certificate_failure)?,
            Self::ca_params()?,
        );
        let certificate_pem = parameters
            .self_signed(&key)
            .map_err(certificate_failure)?
            .pem();
        Ok(CertificateAuthority {
            issuer: Issuer::new(parameters, key),
            certificate_pem,
        })
    }

    /// Loads the certificate authority from `dir`.
    pub(super) fn load(dir: &Path) -> Result<CertificateAuthority, Failure> {
        let read = |name: &str| {
            let path = dir.join(name);
            let text = std::fs::read_to_string(&path);
            text.map_err(|error| {
                Failure::msg(format!(
                    "{}: {error}; create the certificate authority with `thalweg security init`",
                    path.display()
                ))
            })
        };
        let key = KeyPair::from_pem(&read(CA_KEY_FILE)?).map_err(certificate_failure)?;
        Ok(CertificateAuthority {
            issuer: Issuer::new(Self::ca_params()?, key),
            certificate_pem: read(CA_CERT_FILE)?,
        })
    }

    fn ca_params() -> Result<CertificateParams, Failure> {
        let mut parameters = cert_params(CA_COMMON_NAME, CA_VALIDITY_DAYS, Vec::new())?;
        parameters.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        parameters.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Ok(parameters)
    }

    /// Returns the CA certificate in PEM format.
    pub(super) fn certificate_pem(&self) -> String {
        self.certificate_pem.clone()
    }

    /// Returns the CA private key in PEM format.
    pub(super) fn private_key_pem(&self) -> String {
        self.issuer.key().serialize_pem()
    }

    /// Issues a certificate for a user or a node. Returns the private key, the certificate and the CA certificate in
    /// PEM format. For a node, `host` is the name that clients and other nodes use to connect to it.
    pub(super) fn issue(&self, name: &str, host: Option<&str>) -> Result<String, Failure> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(certificate_failure)?;
        let mut hosts: Vec<String> = host.map(str::to_owned).into_iter().collect();
        if host == Some("localhost") {
            hosts.extend(["127.0.0.1".to_owned(), "::1".to_owned()]);
        }
        let mut parameters = cert_params(name, CERT_VALIDITY_DAYS, hosts)?;
        parameters.use_authority_key_identifier_extension = true;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        parameters.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        if host.is_some() {
            // A node's certificate also needs the server authentication usage, because a node both accepts connections
            // and connects to other nodes.
            parameters
                .extended_key_usages
                .push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let certificate = parameters
            .signed_by(&key, &self.issuer)
            .map_err(certificate_failure)?;
        Ok(format!(
            "{}{}{}",
            key.serialize_pem(),
            certificate.pem(),
            self.certificate_pem
        ))
    }
}

fn cert_params(name: &str, days: u32, hosts: Vec<String>) -> Result<CertificateParams, Failure> {
    let mut parameters = CertificateParams::new(hosts).map_err(certificate_failure)?;
    parameters.distinguished_name = rcgen::DistinguishedName::new();
    parameters.distinguished_name.push(DnType::CommonName, name);
    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(now_ms().unsigned_abs());
    // Backdate the certificate by a day, so that machines whose clocks are behind still accept it.
    parameters.not_before = (now - DAY).into();
    parameters.not_after = (now + days * DAY).into();
    Ok(parameters)
}
