//! The host of an ACL: `*`, an IP address or, since Kafka 4.4, a CIDR range.

use std::net::IpAddr;
use types::ConfigError;

/// The hosts that an ACL applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AclHost {
    /// `*`.
    Wildcard,
    /// A single address.
    Address(IpAddr),
    /// All addresses whose first `prefix_len` bits match `base`. The other bits of `base` are zero.
    Range {
        /// The network address. An IPv4 address occupies the upper 32 bits.
        base: u128,
        /// The prefix length.
        prefix_len: u8,
        /// Whether these are IPv4 addresses.
        is_v4: bool,
    },
    /// A host name such as `localhost`. Kafka accepts an ACL with a host name but compares the name with client IP
    /// addresses, so the ACL never matches.
    Unmatchable,
}

impl AclHost {
    pub(crate) fn parse(text: &str) -> AclHost {
        if text == "*" {
            return AclHost::Wildcard;
        }
        if let Some((address, bits)) = text.split_once('/') {
            return parse_cidr_range(address, bits).unwrap_or(AclHost::Unmatchable);
        }
        parse_address(text).map_or(AclHost::Unmatchable, AclHost::Address)
    }

    /// Rejects an empty host and malformed CIDR notation, as Kafka 4.4.0 does.
    pub(crate) fn validate(text: &str) -> Result<(), ConfigError> {
        match AclHost::parse(text) {
            AclHost::Unmatchable if text.is_empty() => Err("Host pattern cannot be null or empty".into()),
            AclHost::Unmatchable if text.contains('/') => {
                Err(format!("Invalid CIDR notation '{text}': expected an address range such as 10.0.0.0/8 or fd00::/8")
                    .into())
            }
            _ => Ok(()),
        }
    }

    /// Returns whether this host matches `address`, which must be in canonical form.
    pub(crate) fn matches(self, address: IpAddr) -> bool {
        match self {
            AclHost::Wildcard => true,
            AclHost::Address(host) => host == address,
            AclHost::Range {
                base,
                prefix_len,
                is_v4,
            } => {
                is_v4 == address.is_ipv4()
                    && mask_to_prefix(address_bits(address), prefix_len) == base
            }
            AclHost::Unmatchable => false,
        }
    }
}

fn parse_cidr_range(address: &str, prefix_len: &str) -> Option<AclHost> {
    let address: IpAddr = address.parse().ok()?;
    if address.to_canonical() != address {
        return None;
    }

    // `parse` alone would accept a leading plus sign.
    if !prefix_len.bytes().all(|digit| digit.is_ascii_digit()) {
        return None;
    }
    let prefix_len: u8 = prefix_len.parse().ok()?;
    let is_v4 = address.is_ipv4();
    let address_len = if is_v4 { 32 } else { 128 };
    if prefix_len > address_len {
        return None;
    }

    Some(AclHost::Range {
        base: mask_to_prefix(address_bits(address), prefix_len),
        prefix_len,
        is_v4,
    })
}

fn address_bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => u128::from(address.to_bits()) << 96,
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn mask_to_prefix(address: u128, bits: u8) -> u128 {
    address & u128::MAX.checked_shl(128 - u32::from(bits)).unwrap_or(0)
}

/// Parses any spelling of an address that Kafka 4.4.1 matches, so that no DENY ACL is without effect. An IPv6 zone is
/// ignored, an IPv4-mapped address stands for its IPv4 address, and leading zeros do not make a number octal.
fn parse_address(text: &str) -> Option<IpAddr> {
    if text.contains(':') {
        let address = text
            .split_once('%')
            .map_or(text, |(address, _zone)| address);
        return Some(address.parse::<IpAddr>().ok()?.to_canonical());
    }

    let is_decimal = text
        .bytes()
        .all(|byte| byte.is_ascii_digit() || byte == b'.');
    let octets: Vec<u8> = text
        .split('.')
        .map(|octet| octet.parse().ok())
        .collect::<Option<_>>()?;
    let octets = <[u8; 4]>::try_from(octets).ok()?;
    is_decimal.then(|| IpAddr::from(octets))
}

#[cfg(test)]
mod tests {
    use super::AclHost;

    fn host_matches(host: &str, address: &str) -> bool {
        AclHost::parse(host).matches(address.parse().expect("the address should parse"))
    }

    #[test]
    fn cidr_range_matches_addresses_with_its_prefix() {
        assert!(host_matches("10.0.0.0/8", "10.1.2.3") && !host_matches("10.0.0.0/8", "11.0.0.0"));
        assert!(
            host_matches("10.1.2.3/8", "10.9.9.9"),
            "bits after the prefix should be accepted and ignored"
        );
        assert!(
            host_matches("10.1.2.3/32", "10.1.2.3") && !host_matches("10.1.2.3/32", "10.1.2.2")
        );
        assert!(
            host_matches("0.0.0.0/0", "255.1.1.1") && !host_matches("0.0.0.0/0", "::1"),
            "a range should match only its own address family"
        );
        assert!(
            host_matches("fd00::/8", "fd12::1")
                && !host_matches("fd00::/8", "fe80::1")
                && host_matches("::/0", "fe80::1")
        );
    }

    #[test]
    fn address_matches_in_every_spelling() {
        for (host, address) in [
            ("::ffff:10.0.0.1", "10.0.0.1"),
            ("010.0.0.001", "10.0.0.1"),
            ("2001:DB8:0:0:0:0:0:1", "2001:db8::1"),
            ("fe80::1%eth0", "fe80::1"),
        ] {
            assert!(host_matches(host, address), "{host}");
        }
    }

    #[test]
    fn acl_host_name_is_accepted_but_never_matches_as_in_kafka() {
        for host in ["localhost", "10.1", "10.0.0.256", "+10.0.0.1"] {
            assert_eq!(
                (AclHost::parse(host), AclHost::validate(host)),
                (AclHost::Unmatchable, Ok(())),
                "{host}"
            );
        }
        for host in [
            "",
            "10.0.0.0/33",
            "10.0.0.0/",
            "10.0.0.0/+8",
            "a/8",
            "*/8",
            "::/129",
            "::ffff:10.0.0.0/104",
        ] {
            assert!(AclHost::validate(host).is_err(), "{host}");
        }
    }
}
