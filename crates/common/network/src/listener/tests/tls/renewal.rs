//! The checks on a node's replaced certificates.

use super::{TestCa, cert_params, tls_settings};
use ::tls::{TlsServer, expiry_warning};
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, KeyPair, date_time_ymd};
use std::sync::Arc;
use test_util::TempDir;
use types::Timestamp;

const NODE_CONFIGS: [(&str, &str); 3] = [
    ("ssl.client.auth", "required"),
    ("ssl.allow.dn.changes", "false"),
    ("ssl.allow.san.changes", "false"),
];

fn node_params() -> CertificateParams {
    cert_params("node", &["localhost"])
}

fn write_files(dir: &TempDir, params: &CertificateParams, issuer: &TestCa, trusted: &[&TestCa]) {
    let key = KeyPair::generate().expect("the key should be generated");
    let certificate = params
        .signed_by(&key, &issuer.0)
        .expect("the certificate should be signed");
    let truststore = String::from_iter(trusted.iter().map(|ca| ca.1.as_str()));

    std::fs::write(
        dir.join("node.pem"),
        key.serialize_pem() + &certificate.pem(),
    )
    .expect("writes");
    std::fs::write(dir.join("ca.pem"), truststore).expect("writes");
}

fn load(dir: &TempDir, configs: &[(&str, &str)]) -> Arc<TlsServer> {
    let settings = tls_settings(dir, Some("node.pem"), configs).for_peers();

    TlsServer::new(settings).expect("the files should be valid")
}

#[test]
fn renewal_that_would_fail_at_the_next_connection_is_refused() {
    let dir = TempDir::new("tls-renewal");
    let ca = TestCa::new();
    let other_ca = TestCa::new();

    write_files(&dir, &node_params(), &ca, &[&ca]);
    let current = load(&dir, &NODE_CONFIGS);

    let mut server_only = node_params();
    server_only.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let mut expired = node_params();
    expired.not_after = date_time_ymd(2001, 1, 1);

    for (mut params, issuer, trusted, reason) in [
        (server_only, &ca, &ca, "as a client's"),
        (expired, &ca, &ca, "has expired"),
        (
            node_params(),
            &other_ca,
            &ca,
            "would reject the new certificate",
        ),
        (node_params(), &other_ca, &other_ca, "Keep the old CA"),
        (
            cert_params("other", &["localhost"]),
            &ca,
            &ca,
            "ssl.allow.dn.changes",
        ),
        (
            cert_params("node", &["example.com"]),
            &ca,
            &ca,
            "ssl.allow.san.changes",
        ),
    ] {
        // The expiry shows which certificate is in use.
        params.not_after = params.not_after.min(date_time_ymd(3000, 1, 1));
        write_files(&dir, &params, issuer, &[trusted]);

        let error = current
            .check_renewal(&load(&dir, &NODE_CONFIGS))
            .unwrap_err();
        assert!(error.contains(reason), "{error}");

        let expiries = current.certificate_expiries();
        current.reload_if_changed();
        assert_eq!(current.certificate_expiries(), expiries, "{reason}");
    }

    write_files(&dir, &cert_params("other", &["example.com"]), &ca, &[&ca]);
    current
        .check_renewal(&load(&dir, &NODE_CONFIGS[..1]))
        .unwrap();
}

#[test]
fn ca_is_replaced_in_three_steps() {
    let dir = TempDir::new("tls-rotation");
    let old = TestCa::new();
    let new = TestCa::new();

    write_files(&dir, &node_params(), &old, &[&old]);
    let mut current = load(&dir, &NODE_CONFIGS);

    for (issuer, trusted) in [
        (&old, &[&old, &new][..]),
        (&new, &[&old, &new]),
        (&new, &[&new]),
    ] {
        write_files(&dir, &node_params(), issuer, trusted);

        let next = load(&dir, &NODE_CONFIGS);
        current.check_renewal(&next).unwrap();
        current = next;
    }
}

#[test]
fn warning_starts_thirty_days_before_the_expiry() {
    let warning = |hours: i64| expiry_warning(Timestamp(0), Timestamp(hours * 3_600_000));

    assert_eq!(warning(30 * 24), None);
    assert_eq!(warning(30 * 24 - 1).unwrap(), "expires in 29 days");
    assert_eq!(warning(1).unwrap(), "expires in less than two days");
    assert_eq!(warning(-1).unwrap(), "has expired");
}

#[test]
fn self_signed_certificate_is_replaced_together_with_its_truststore() {
    let dir = TempDir::new("tls-self-signed");
    let generate = || {
        let key = KeyPair::generate().unwrap();
        let certificate = node_params().self_signed(&key).unwrap().pem();

        std::fs::write(dir.join("node.pem"), key.serialize_pem() + &certificate).unwrap();
        std::fs::write(dir.join("ca.pem"), certificate).unwrap();
        load(&dir, &NODE_CONFIGS)
    };

    generate().check_renewal(&generate()).unwrap();
}
