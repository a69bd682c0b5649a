//! Reads the limits on connections from the static and dynamic configs.

use apis::request::throttle;
use config::{NodeConfig, keys};
use metadata::MetadataImage;
use network::QuotaLimits;
use std::collections::BTreeMap;
use std::net::IpAddr;
use types::ConfigError;

/// Returns the connection limits from the static and dynamic configs.
pub(super) fn connection_limits(
    config: &NodeConfig,
    image: &MetadataImage,
) -> Result<QuotaLimits, ConfigError> {
    let value = |name: &str| node_context::broker_config(config, image, name).unwrap_or_default();
    let limit = |name: &str| value(name).parse().unwrap_or(usize::MAX);

    let (per_ip_overrides, per_host_overrides) =
        parse_connection_overrides(&value("max.connections.per.ip.overrides"))?;

    let broker_hosts = image
        .brokers()
        .filter(|broker| broker.node().0 != config.node_id)
        .filter_map(|broker| broker.endpoint(config.inter_broker_listener()))
        .map(|(host, _)| host.to_owned())
        .collect();

    Ok(QuotaLimits {
        broker_hosts,
        connections_max: limit("max.connections"),
        max_connections_per_ip: limit("max.connections.per.ip"),
        per_ip_overrides,
        per_host_overrides,
        creation_rate_max: match limit("max.connection.creation.rate") {
            rate if rate >= i32::MAX as usize => f64::INFINITY,
            rate => rate as f64,
        },
        creation_rates: throttle::ip_quotas(image),
        window: node_context::quota_window(
            config,
            keys::QUOTA_WINDOW_NUM,
            keys::QUOTA_WINDOW_SIZE_SECONDS,
        ),
    })
}

/// The connection limits of IP addresses, and those of host names.
type ConnectionOverrides = (BTreeMap<IpAddr, usize>, Vec<(String, usize)>);

/// Parses the value of `max.connections.per.ip.overrides`.
fn parse_connection_overrides(list: &str) -> Result<ConnectionOverrides, ConfigError> {
    let mut per_ip_overrides = BTreeMap::new();
    let mut per_host_overrides = Vec::new();

    for entry in config::list_items(list) {
        let Some((host, max)) = parse_connection_override(entry) else {
            let message = format!(
                "invalid entry `{entry}` in max.connections.per.ip.overrides: expected ADDRESS:COUNT"
            );
            return Err(message.into());
        };

        if let Ok(ip) = host.trim_matches(['[', ']']).parse::<IpAddr>() {
            per_ip_overrides.insert(ip.to_canonical(), max);
        } else {
            per_host_overrides.push((host.to_owned(), max));
        }
    }

    Ok((per_ip_overrides, per_host_overrides))
}

/// Parses an `ADDRESS:COUNT` entry of `max.connections.per.ip.overrides`.
fn parse_connection_override(entry: &str) -> Option<(&str, usize)> {
    let (host, count) = entry.rsplit_once(':')?;
    if host.is_empty() {
        return None;
    }

    let count: i64 = count.parse().ok()?;
    Some((host, usize::try_from(count).ok()?))
}
