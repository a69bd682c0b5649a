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
    listener_configs: &ListenerConfigs,
    errors: &mut Vec<String>,
) {
    if values.get_bool(INSECURE_LISTENERS_CONFIG) {
        return;
    }

    for listener in listeners {
        check_listener(listener, values, listener_configs, errors);
    }
    check_metrics_port(values, errors);
}

/// Rejects a listener that other machines can reach without a password or a certificate.
fn check_listener(
    listener: &Listener,
    values: &RawConfigValues<'_>,
    listener_configs: &ListenerConfigs,
    errors: &mut Vec<String>,
) {
    let name = &listener.name;
    let Endpoint { host, port } = &listener.bind_endpoint;
    if is_loopback(host) {
        return;
    }

    let client_auth = match listener_configs.get(&lookup_key(name, CLIENT_AUTH)) {
        Some(setting) => Some(setting.as_str()),
        None => values.get_or_default(CLIENT_AUTH),
    };
    let (credential, fix) = match listener.protocol {
        SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl => return,
        SecurityProtocol::Ssl if client_auth == Some("required") => return,
        SecurityProtocol::Ssl => ("certificate", "set ssl.client.auth=required, "),
        SecurityProtocol::Plaintext => ("password", ""),
    };

    let host = if host.is_empty() {
        "all interfaces"
    } else {
        host
    };
    errors.push(format!(
        "listener {name} is reachable from other machines ({host}:{port}) and requires no {credential}: \
         {fix}bind it to 127.0.0.1, or set {INSECURE_LISTENERS_CONFIG}=true if only trusted machines can \
         reach it"
    ));
}

/// Rejects a metrics port that other machines can reach, unless [`INSECURE_METRICS_CONFIG`] is set.
fn check_metrics_port(values: &RawConfigValues<'_>, errors: &mut Vec<String>) {
    let metrics = values
        .get_or_default("thalweg.metrics.listen")
        .unwrap_or_default();
    let host = metrics.rsplit_once(':').map_or(metrics, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');

    let is_remote = !metrics.is_empty() && !is_loopback(host);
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
