//! Checks replaced certificates before they are installed.
//!
//! Open connections keep working with any certificate, so a mistake would otherwise show only at the next restart.

use crate::cert_verification::{ClientVerifier, ServerVerifier};
use crate::settings::{ClientAuth, TlsSettings};
use crate::store_files::StoreFiles;
use rustls::RootCertStore;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::VerifierBuilderError;
use rustls::server::danger::ClientCertVerifier;
use std::net::{IpAddr, Ipv4Addr};
use types::ConfigError;

/// The reason why another node would not accept a certificate.
#[derive(Debug, thiserror::Error)]
enum PeerRejection {
    #[error("as a server's, {0}")]
    AsServer(rustls::Error),
    #[error("as a client's, {0}")]
    AsClient(rustls::Error),
    #[error(transparent)]
    Settings(ConfigError),
    #[error(transparent)]
    Truststore(VerifierBuilderError),
}

/// The certificates of a keystore and a truststore, as they were loaded.
#[derive(Debug)]
pub(super) struct Certificates {
    /// The own certificate, followed by its issuers. Empty without a keystore.
    chain: Vec<CertificateDer<'static>>,
    trusted: Option<(RootCertStore, Vec<CertificateDer<'static>>)>,
    /// The files that hold these certificates.
    pub(super) files: StoreFiles,
}

impl Certificates {
    pub(super) fn load(settings: &TlsSettings) -> Result<Certificates, ConfigError> {
        let chain = match settings.load_certificates_and_key()? {
            Some((chain, _)) => chain,
            None => Vec::new(),
        };

        // Only peers are checked against the truststore, and another listener may not even use it.
        let trusted = if settings.is_for_peers {
            settings.load_trusted_roots()?
        } else {
            None
        };

        Ok(Certificates {
            chain,
            trusted,
            files: settings.files.clone(),
        })
    }

    /// Checks that these certificates, which were loaded with `settings`, can replace `previous`: a new certificate
    /// must be valid and keep its names, and the nodes must still accept each other.
    pub(super) fn check_renewal(
        &self,
        previous: &Certificates,
        settings: &TlsSettings,
    ) -> Result<(), ConfigError> {
        let (Some(new), Some(old)) = (self.chain.first(), previous.chain.first()) else {
            return Ok(());
        };

        if new != old {
            if has_expired(new) {
                return Err("the new certificate has expired".into());
            }
            check_names(new, old, settings)?;
        }

        // If the truststore has rejected a valid certificate all along, the other nodes must use a different one.
        let was_accepted = previous.verify_as_peer(&previous.chain, settings).is_ok();
        let shares_truststore = was_accepted || has_expired(old);
        if shares_truststore {
            self.check_accepts_new_chain(settings)?;
            self.check_accepts_old_chain(previous, settings)?;
        }
        Ok(())
    }

    /// Checks that nodes with this truststore accept this certificate.
    fn check_accepts_new_chain(&self, settings: &TlsSettings) -> Result<(), ConfigError> {
        self.verify_as_peer(&self.chain, settings)
            .map_err(|reason| {
                format!("the other nodes would reject the new certificate: {reason}").into()
            })
    }

    /// Checks that this truststore accepts the certificates that other nodes may still use, for which the certificate
    /// of `previous` stands in. `previous` must have one.
    fn check_accepts_old_chain(
        &self,
        previous: &Certificates,
        settings: &TlsSettings,
    ) -> Result<(), ConfigError> {
        let old = &previous.chain[0];

        // A self-signed certificate is its own CA, so it is replaced together with its entry in the truststore.
        let is_self_signed = previous
            .trusted
            .as_ref()
            .is_some_and(|(_, trusted)| trusted.contains(old));
        if has_expired(old) || is_self_signed {
            return Ok(());
        }

        if let Err(reason) = self.verify_as_peer(&previous.chain, settings) {
            return Err(format!(
                "the new truststore would reject the certificates that the other nodes may still use: {reason}. Keep \
                 the old CA in the truststore until every node has a certificate from the new one"
            )
            .into());
        }

        Ok(())
    }

    /// Verifies `chain` in each role that a node has on a listener for nodes. Accepts it if there is no truststore.
    fn verify_as_peer(
        &self,
        chain: &[CertificateDer<'static>],
        settings: &TlsSettings,
    ) -> Result<(), PeerRejection> {
        let Some((roots, trusted)) = &self.trusted else {
            return Ok(());
        };
        let (certificate, issuers) = chain.split_first().expect("the caller has a certificate");
        let provider = settings
            .crypto_provider()
            .map_err(PeerRejection::Settings)?;
        let now = UnixTime::now();

        // Only trust is verified here, so the host is a placeholder. `check_names` covers the names.
        let server_verifier = ServerVerifier {
            roots: roots.clone(),
            trusted_certificates: trusted.clone(),
            verify_hostname: false,
            algorithms: provider.signature_verification_algorithms,
        };
        let any_host = ServerName::from(IpAddr::from(Ipv4Addr::UNSPECIFIED));
        server_verifier
            .verify_server_cert(certificate, issuers, &any_host, &[], now)
            .map_err(PeerRejection::AsServer)?;

        if settings.client_auth == ClientAuth::None {
            return Ok(());
        }

        let client_verifier = ClientVerifier::new(roots.clone(), trusted.clone(), provider)
            .map_err(PeerRejection::Truststore)?;
        client_verifier
            .verify_client_cert(certificate, issuers, now)
            .map_err(PeerRejection::AsClient)?;

        Ok(())
    }
}

fn has_expired(certificate: &[u8]) -> bool {
    let now_ms = i64::try_from(UnixTime::now().as_secs() * 1_000).unwrap_or(i64::MAX);

    auth::certificate_expiry_ms(certificate).is_some_and(|expiry_ms| expiry_ms < now_ms)
}

/// Applies `ssl.allow.dn.changes` and `ssl.allow.san.changes` (KIP-978).
fn check_names(new: &[u8], old: &[u8], settings: &TlsSettings) -> Result<(), ConfigError> {
    let new_subject = auth::certificate_subject(new).unwrap_or_default();
    let old_subject = auth::certificate_subject(old).unwrap_or_default();
    if new_subject != old_subject && !settings.allows_dn_changes {
        return Err(format!(
            "the new certificate is for `{new_subject}` instead of `{old_subject}`, which ACLs and super.users may \
             name. To allow that, start the node with ssl.allow.dn.changes=true"
        )
        .into());
    }

    let new_names = auth::certificate_alternative_names(new);
    let mut missing = auth::certificate_alternative_names(old);
    missing.retain(|name| !new_names.contains(name));
    if !missing.is_empty() && !settings.allows_san_changes {
        return Err(format!(
            "the new certificate lacks the names {}, which clients may connect to. To allow that, start the node with \
             ssl.allow.san.changes=true",
            missing.join(", ")
        )
        .into());
    }

    Ok(())
}
