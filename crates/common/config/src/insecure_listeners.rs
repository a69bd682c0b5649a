//! Checks for ports that are reachable from other machines without authentication. Any client of such a port can read,
//! change and delete everything, so the operator must allow it explicitly.

use crate::listener_configs::{ListenerConfigs, lookup_key};
use crate::listeners::{Endpoint, Listener, SecurityProtocol};
use crate::values::RawConfigValues;
use std::net::IpAddr;

/// The config that allows unauthenticated listeners on non-loopback addresses.
const INSECURE_LISTENERS_CONFIG: &str = "thalweg.insecure.listeners";
/// The config that allows only the metrics port on a non-loopback address.
const INSECURE_METRICS_CONFIG: &str = "thalweg.insecure.metrics";
/// The config that requires client certificates.
const CLIENT_AUTH: &str = "ssl.client.auth";

/// Rejects unauthenticated listeners that other machines can reach, unless [`INSECURE_LISTENERS_CONFIG`] is set.
pub(crate) fn check_insecure_listeners(
    values: &RawConfigValues<'_>,
    listeners: &[Listener],
    of_listeners: &ListenerConfigs,
    errors: &mut Vec<String>,
) {
    if values.get_bool(INSECURE_LISTENERS_CONFIG) {
        return;
    }
    for Listener {
        name,
        bind_endpoint: Endpoint { host, port },
        protocol,
        ..
    } in listeners
    {
        let requires_client_cert = || {
            let setting = of_listeners
                .get(&lookup_key(name, CLIENT_AUTH))
                .map(String::as_str);
            setting.or_else(|| values.get_or_default(CLIENT_AUTH)) == Some("required")
        };
        let (is_protected, credential, fix) = match protocol {
            SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl => (true, "", ""),
            SecurityProtocol::Ssl => (
                requires_client_cert(),
                "certificate",
                "set ssl.client.auth=required, ",
            ),
            SecurityProtocol::Plaintext => (false, "password", ""),
        };
        if !is_protected && !is_loopback(host) {
            errors.push(format!(
                "listener {name} is reachable from other machines ({}:{port}) and requires no {credential}: \
                 {fix}bind it to 127.0.0.1, or set {INSECURE_LISTENERS_CONFIG}=true if only trusted machines can \
                 reach it",
                if host.is_empty() { "all interfaces" } else { host }
            ));
        }
    }
    let metrics = values
        .get_or_default("thalweg.metrics.listen")
        .unwrap_or_default();
    let host = metrics.rsplit_once(':').map_or(metrics, |(host, _)| host);
    let is_remote =
        !metrics.is_empty() && !is_loopback(host.trim_start_matches('[').trim_end_matches(']'));
    if is_remote && !values.get_bool(INSECURE_METRICS_CONFIG) {
        errors.push(format!(
            "thalweg.metrics.listen exposes topic and group names to other machines ({metrics}): bind it to \
             127.0.0.1, or set {INSECURE_METRICS_CONFIG}=true if only trusted machines can reach it"
        ));
    }
}

/// Returns whether `host` is a loopback address. Names other than `localhost` are not resolved, because their addresses
/// may change after the check.
fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost")
        || host
            .parse::<IpAddr>()
            .is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use crate::{NodeConfig, Properties};

    fn config_errors(lines: &str) -> Vec<String> {
        let standalone = "process.roles=broker,controller\nnode.id=1\nlog.dirs=/d\n";
        NodeConfig::from_properties(&Properties::parse(&format!("{standalone}{lines}")))
            .err()
            .unwrap_or_default()
    }

    #[test]
    fn unauthenticated_listener_requires_loopback_or_opt_in() {
        let open = [
            "PLAINTEXT://:9092",
            "PLAINTEXT://10.0.0.1:9092",
            "PLAINTEXT://[::]:1",
            "PLAINTEXT://one.example:1",
        ];
        for listener in open {
            let rejected = config_errors(&format!("listeners={listener}"));
            assert_eq!(rejected.len(), 1, "{listener}: {rejected:?}");
            assert!(
                rejected[0].contains("set thalweg.insecure.listeners=true"),
                "{rejected:?}"
            );
            assert_eq!(
                config_errors(&format!(
                    "listeners={listener}\nthalweg.insecure.listeners=true"
                )),
                [""; 0]
            );
        }
        // A config without `listeners` is also rejected, because Kafka's default listener binds to all addresses.
        assert_eq!(config_errors("").len(), 1);
        for setting in [
            "PLAINTEXT://127.0.0.1:9092",
            "PLAINTEXT://localhost:0",
            "PLAINTEXT://[::1]:1",
        ] {
            assert_eq!(
                config_errors(&format!("listeners={setting}")),
                [""; 0],
                "{setting}"
            );
        }
    }

    #[test]
    fn sasl_and_mtls_listeners_are_allowed_on_non_loopback_addresses() {
        assert_eq!(config_errors("listeners=SASL_SSL://:9092"), [""; 0]);
        assert_eq!(config_errors("listeners=SASL_PLAINTEXT://:9092"), [""; 0]);
        let rejected = config_errors("listeners=SSL://:9092");
        assert!(
            rejected.len() == 1 && rejected[0].contains("ssl.client.auth=required"),
            "{rejected:?}"
        );
        assert_eq!(
            config_errors("listeners=SSL://:9092\nssl.client.auth=required"),
            [""; 0]
        );
        assert_eq!(
            config_errors("listeners=SSL://:9092\nlistener.name.ssl.ssl.client.auth=required"),
            [""; 0]
        );
        let weaker = "listeners=SSL://:9092\nssl.client.auth=required\nlistener.name.ssl.ssl.client.auth=requested";
        assert_eq!(config_errors(weaker).len(), 1);
    }

    #[test]
    fn metrics_opt_in_does_not_allow_other_listeners() {
        let metrics = "thalweg.metrics.listen=:9404\nlisteners=";
        assert!(
            config_errors(&format!("{metrics}SASL_SSL://:9092"))[0]
                .contains("thalweg.insecure.metrics=true")
        );
        let allowed = format!("thalweg.insecure.metrics=true\n{metrics}");
        assert_eq!(
            config_errors(&format!("{allowed}SASL_SSL://:9092")),
            [""; 0]
        );
        assert!(
            config_errors(&format!("{allowed}PLAINTEXT://:9092"))[0].contains("listener PLAINTEXT")
        );
    }

    #[test]
    fn unauthenticated_controller_and_metrics_ports_must_be_on_loopback() {
        let setting = "listeners=PLAINTEXT://127.0.0.1:1,CONTROLLER://:2\ncontroller.listener.names=CONTROLLER\n\
                   controller.quorum.voters=1@a:2\nthalweg.metrics.listen=";
        for (metrics, count) in [
            ("127.0.0.1:3", 1),
            ("[::1]:3", 1),
            ("", 1),
            ("0.0.0.0:3", 2),
            (":3", 2),
        ] {
            let rejected = config_errors(&format!("{setting}{metrics}"));
            assert_eq!(rejected.len(), count, "{metrics}: {rejected:?}");
            assert!(rejected[0].contains("listener CONTROLLER"), "{rejected:?}");
        }
    }
}
