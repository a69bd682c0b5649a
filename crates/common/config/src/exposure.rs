//! Checks for ports that are reachable from other machines without authentication. Any client of such a port can read,
//! change and delete everything, so the operator must allow it explicitly.

use crate::listener_configs::{ListenerConfigs, lookup_key};
use crate::listeners::{Endpoint, Listener, SecurityProtocol};
use crate::values::Values;
use std::net::IpAddr;

/// The config that allows unauthenticated listeners on non-loopback addresses.
const CONSENT: &str = "thalweg.insecure.listeners";
/// The config that requires client certificates.
const CLIENT_AUTH: &str = "ssl.client.auth";

/// Rejects unauthenticated listeners that other machines can reach, unless [`CONSENT`] is set.
pub(crate) fn check(
    values: &Values<'_>,
    listeners: &[Listener],
    of_listeners: &ListenerConfigs,
    errors: &mut Vec<String>,
) {
    if values.flag(CONSENT) {
        return;
    }
    for Listener { name, bind: Endpoint { host, port }, protocol, .. } in listeners {
        let asks_for_certificates = || {
            let own = of_listeners.get(&lookup_key(name, CLIENT_AUTH)).map(String::as_str);
            own.or_else(|| values.text(CLIENT_AUTH)) == Some("required")
        };
        let (is_protected, asks_for, fix) = match protocol {
            SecurityProtocol::SaslPlaintext | SecurityProtocol::SaslSsl => (true, "", ""),
            SecurityProtocol::Ssl => (asks_for_certificates(), "certificate", "set ssl.client.auth=required, "),
            SecurityProtocol::Plaintext => (false, "password", ""),
        };
        if !is_protected && !is_loopback(host) {
            errors.push(format!(
                "listener {name} is open to other machines ({}:{port}) and asks for no {asks_for}: {fix}bind it to \
                 127.0.0.1, or set {CONSENT}=true if only machines that you trust can reach it",
                if host.is_empty() { "every address" } else { host }
            ));
        }
    }
    let metrics = values.text("thalweg.metrics.listen").unwrap_or_default();
    let host = metrics.rsplit_once(':').map_or(metrics, |(host, _)| host);
    if !metrics.is_empty() && !is_loopback(host.trim_start_matches('[').trim_end_matches(']')) {
        errors.push(format!(
            "thalweg.metrics.listen shows the names of topics and groups to other machines ({metrics}): bind it to \
             127.0.0.1, or set {CONSENT}=true if only machines that you trust can reach it"
        ));
    }
}

/// Returns whether `host` is a loopback address. Names other than `localhost` are not resolved, because their addresses
/// may change after the check.
fn is_loopback(host: &str) -> bool {
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use crate::{NodeConfig, Properties};

    fn errors(lines: &str) -> Vec<String> {
        let alone = "process.roles=broker,controller\nnode.id=1\nlog.dirs=/d\n";
        NodeConfig::from_properties(&Properties::parse(&format!("{alone}{lines}"))).err().unwrap_or_default()
    }

    #[test]
    fn unauthenticated_listener_requires_loopback_or_opt_in() {
        let open =
            ["PLAINTEXT://:9092", "PLAINTEXT://10.0.0.1:9092", "PLAINTEXT://[::]:1", "PLAINTEXT://one.example:1"];
        for listener in open {
            let refused = errors(&format!("listeners={listener}"));
            assert_eq!(refused.len(), 1, "{listener}: {refused:?}");
            assert!(refused[0].contains("set thalweg.insecure.listeners=true"), "{refused:?}");
            assert_eq!(errors(&format!("listeners={listener}\nthalweg.insecure.listeners=true")), [""; 0]);
        }
        // Kafka's default listener binds to all addresses.
        assert_eq!(errors("").len(), 1);
        for own in ["PLAINTEXT://127.0.0.1:9092", "PLAINTEXT://localhost:0", "PLAINTEXT://[::1]:1"] {
            assert_eq!(errors(&format!("listeners={own}")), [""; 0], "{own}");
        }
    }

    #[test]
    fn sasl_and_mtls_listeners_may_be_exposed() {
        assert_eq!(errors("listeners=SASL_SSL://:9092"), [""; 0]);
        assert_eq!(errors("listeners=SASL_PLAINTEXT://:9092"), [""; 0]);
        let refused = errors("listeners=SSL://:9092");
        assert!(refused.len() == 1 && refused[0].contains("ssl.client.auth=required"), "{refused:?}");
        assert_eq!(errors("listeners=SSL://:9092\nssl.client.auth=required"), [""; 0]);
        assert_eq!(errors("listeners=SSL://:9092\nlistener.name.ssl.ssl.client.auth=required"), [""; 0]);
        let weaker = "listeners=SSL://:9092\nssl.client.auth=required\nlistener.name.ssl.ssl.client.auth=requested";
        assert_eq!(errors(weaker).len(), 1);
    }

    #[test]
    fn controller_and_metrics_ports_are_checked_for_exposure() {
        let own = "listeners=PLAINTEXT://127.0.0.1:1,CONTROLLER://:2\ncontroller.listener.names=CONTROLLER\n\
                   controller.quorum.voters=1@a:2\nthalweg.metrics.listen=";
        for (metrics, count) in [("127.0.0.1:3", 1), ("[::1]:3", 1), ("", 1), ("0.0.0.0:3", 2), (":3", 2)] {
            let refused = errors(&format!("{own}{metrics}"));
            assert_eq!(refused.len(), count, "{metrics}: {refused:?}");
            assert!(refused[0].contains("listener CONTROLLER"), "{refused:?}");
        }
    }
}
