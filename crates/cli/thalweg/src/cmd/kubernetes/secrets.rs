//! The Secrets that the chart generates: the administrator's password, a CA, and the nodes' certificate.
//!
//! A hook creates them, because a template would return new values whenever it is rendered without access to the
//! cluster. The password and the CA are never replaced. The certificate is issued again by the same CA when it lacks a
//! name or is a year old.

use super::release::Release;
use crate::cmd::security::certificate_authority::UnconstrainedCa;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use cli_common::output::{Failure, print_line};
use cli_common::time::now_ms;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeSet;

const SECRETS: &str = "secrets";
/// The annotation of the certificate's Secret that holds a [`CertificateRecord`].
const RECORD_ANNOTATION: &str = "thalweg/certificate";
const RENEWAL_AGE_MS: i64 = 365 * 24 * 60 * 60 * 1_000;

#[derive(Args)]
pub(crate) struct SecretArgs {
    /// Generate the administrator's password, in the Secret NAME-admin
    #[arg(long)]
    generate_password: bool,
    /// Generate a CA and a certificate with this common name, in the Secrets NAME-ca and NAME-tls
    #[arg(long, value_name = "COMMON_NAME", requires = "certificate_host")]
    generate_certificate: Option<String>,
    /// A DNS name or IP address for the certificate; may be repeated
    #[arg(long, value_name = "HOST", requires = "generate_certificate")]
    certificate_host: Vec<String>,
}

/// The inputs from which a certificate was issued.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CertificateRecord {
    common_name: String,
    hosts: BTreeSet<String>,
    ca_pem: String,
    issued_at_ms: i64,
}

/// Fails if the password or the CA would have to be generated. An installed release already uses others.
pub(super) async fn check_exist(release: &Release<'_>, args: &SecretArgs) -> Result<(), Failure> {
    let mut required = Vec::new();
    if args.generate_password {
        required.push((secret_name(release, "admin"), "auth.existingSecret"));
    }
    if args.generate_certificate.is_some() {
        required.push((secret_name(release, "ca"), "tls.existingSecret"));
    }

    for (name, value) in required {
        if release.get(SECRETS, &name).await?.is_none() {
            return Err(Failure::msg(format!(
                "Secret {name} does not exist, and a new one would lock out the running cluster's clients. Restore \
                 the Secret or set {value}. To generate a new one, uninstall the release, which keeps the data, and \
                 install it again"
            )));
        }
    }
    Ok(())
}

/// Creates the requested Secrets that do not exist, and renews the certificate if needed. Can be repeated.
pub(super) async fn provide(release: &Release<'_>, args: &SecretArgs) -> Result<(), Failure> {
    if args.generate_password {
        let data = || Ok(json!({"password": network::random_hex()}));
        get_or_create(release, &secret_name(release, "admin"), data).await?;
    }

    if let Some(common_name) = &args.generate_certificate {
        let ca = provide_ca(release).await?;
        let requested = CertificateRecord {
            common_name: common_name.clone(),
            hosts: args.certificate_host.iter().cloned().collect(),
            ca_pem: ca.certificate_pem.clone(),
            issued_at_ms: now_ms(),
        };
        provide_certificate(release, &ca, requested).await?;
    }
    Ok(())
}

/// Returns the release's CA. No pod mounts its Secret.
async fn provide_ca(release: &Release<'_>) -> Result<UnconstrainedCa, Failure> {
    let name = secret_name(release, "ca");
    let data = || {
        let ca = UnconstrainedCa::generate(&name)?;
        Ok(json!({"tls.crt": ca.certificate_pem, "tls.key": ca.private_key_pem()}))
    };
    let secret = get_or_create(release, &name, data).await?;

    let certificate_pem = secret_value(&secret, "tls.crt")?;
    let key_pem = secret_value(&secret, "tls.key")?;
    UnconstrainedCa::load(&name, certificate_pem, &key_pem)
}

async fn provide_certificate(
    release: &Release<'_>,
    ca: &UnconstrainedCa,
    requested: CertificateRecord,
) -> Result<(), Failure> {
    let name = secret_name(release, "tls");
    let stored = release.get(SECRETS, &name).await?;

    let record = match &stored {
        Some(secret) => renewal(certificate_record(secret)?, requested),
        None => Some(requested),
    };
    let Some(record) = record else {
        return Ok(());
    };

    let hosts = record.hosts.iter().cloned().collect();
    let keystore = ca.issue_for_nodes(&record.common_name, hosts)?;

    // Start from the stored Secret to keep what others have added, and its version, which detects concurrent changes.
    let exists = stored.is_some();
    let mut secret = stored.unwrap_or_else(|| empty_secret(release, &name));
    secret["metadata"]["annotations"][RECORD_ANNOTATION] = json!(serde_json::to_string(&record)?);
    secret["stringData"] = json!({"tls-combined.pem": keystore, "ca.crt": record.ca_pem});

    let api = &release.api;
    let collection = api.collection(SECRETS);
    if exists {
        let path = format!("{collection}/{name}");
        api.replace(&path, &secret).await?;
    } else {
        api.create_if_absent(&collection, &secret).await?;
    }
    print_line(format_args!("issued the certificate in Secret {name}"))
}

/// Returns the certificate that must replace `stored`, or `None` if `stored` covers the request.
///
/// A new certificate keeps the old hosts, because brokers advertise them until they restart or are removed.
fn renewal(stored: CertificateRecord, requested: CertificateRecord) -> Option<CertificateRecord> {
    let has_same_identity =
        stored.common_name == requested.common_name && stored.ca_pem == requested.ca_pem;
    let has_all_hosts = stored.hosts.is_superset(&requested.hosts);
    let is_recent = requested.issued_at_ms.saturating_sub(stored.issued_at_ms) < RENEWAL_AGE_MS;
    if has_same_identity && has_all_hosts && is_recent {
        return None;
    }

    let mut renewed = requested;
    renewed.hosts.extend(stored.hosts);
    Some(renewed)
}

/// Returns the record of a generated certificate. Fails for any other Secret, which must not be overwritten.
fn certificate_record(secret: &Value) -> Result<CertificateRecord, Failure> {
    let metadata = &secret["metadata"];
    let text = metadata["annotations"][RECORD_ANNOTATION]
        .as_str()
        .unwrap_or_default();

    serde_json::from_str(text).map_err(|_| {
        Failure::msg(format!(
            "Secret {} has no valid annotation {RECORD_ANNOTATION}, so the chart did not generate it: name it in \
             tls.existingSecret, or delete it",
            metadata["name"]
        ))
    })
}

/// Returns the Secret `name`, after creating it with the result of `data` if it does not exist.
async fn get_or_create(
    release: &Release<'_>,
    name: &str,
    data: impl FnOnce() -> Result<Value, Failure>,
) -> Result<Value, Failure> {
    if let Some(secret) = release.get(SECRETS, name).await? {
        return Ok(secret);
    }

    let mut secret = empty_secret(release, name);
    secret["stringData"] = data()?;
    let collection = release.api.collection(SECRETS);
    release.api.create_if_absent(&collection, &secret).await?;
    print_line(format_args!("created Secret {name}"))?;

    // Read it back, because a concurrent hook may have been first.
    let created = release.get(SECRETS, name).await?;
    created.ok_or_else(|| Failure::msg(format!("Secret {name} was deleted after its creation")))
}

fn empty_secret(release: &Release<'_>, name: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": release.metadata(name)})
}

fn secret_name(release: &Release<'_>, suffix: &str) -> String {
    format!("{}-{suffix}", release.args.name)
}

fn secret_value(secret: &Value, key: &str) -> Result<String, Failure> {
    let Some(encoded) = secret["data"][key].as_str() else {
        let name = &secret["metadata"]["name"];
        return Err(Failure::msg(format!(
            "Secret {name} has no key {key}: restore it"
        )));
    };

    Ok(String::from_utf8(STANDARD.decode(encoded)?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(hosts: &[&str], issued_at_ms: i64) -> CertificateRecord {
        CertificateRecord {
            common_name: "node".to_owned(),
            hosts: hosts.iter().map(|host| (*host).to_owned()).collect(),
            ca_pem: "first".to_owned(),
            issued_at_ms,
        }
    }

    #[test]
    fn a_certificate_is_renewed_only_when_needed_and_keeps_its_hosts() {
        let renew = |requested| renewal(record(&["a", "b"], 0), requested);

        assert_eq!(renew(record(&["a", "b"], RENEWAL_AGE_MS - 1)), None);
        assert_eq!(renew(record(&["a"], 1)), None);
        assert_eq!(renew(record(&["c"], 1)), Some(record(&["a", "b", "c"], 1)));

        let old = record(&["a", "b"], RENEWAL_AGE_MS);
        let mut other_ca = record(&["a", "b"], 1);
        other_ca.ca_pem = "second".to_owned();
        let mut other_name = record(&["a", "b"], 1);
        other_name.common_name = "other".to_owned();
        for requested in [old, other_ca, other_name] {
            assert_eq!(renew(requested.clone()), Some(requested));
        }
    }

    #[test]
    fn a_secret_of_the_user_is_not_taken_for_a_generated_one() {
        let secret = json!({"metadata": {"name": "thalweg-tls"}});

        let message = certificate_record(&secret).unwrap_err().into_message();

        assert!(message.contains("tls.existingSecret"), "{message}");
    }
}
