//! The hosts for which a CA may sign (RFC 5280, section 4.2.1.10).
//!
//! Users import the CA into their browsers. Without constraints, its key could impersonate any website to them.

use super::nodes::{Node, is_domain_name};
use crate::invalid_value::InvalidValue;
use clap::Args;
use cli_common::output::Failure;
use rcgen::{CidrSubnet, GeneralSubtree};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// A domain that never exists (RFC 6761). Permitting only this domain forbids all real ones.
const RESERVED_DOMAIN: &str = "invalid";

#[derive(Args)]
pub(crate) struct ConstraintArgs {
    /// A domain, with its subdomains, in which the CA may sign for future nodes; separate several with commas. The
    /// current hosts are always allowed
    #[arg(long, value_name = "DOMAIN", value_delimiter = ',', value_parser = parse_domain)]
    domain: Vec<String>,
    /// An address range, such as 10.0.0.0/16, in which the CA may sign for future nodes; separate several with commas
    #[arg(long, value_name = "CIDR", value_delimiter = ',', value_parser = AddressRange::parse)]
    ip_range: Vec<AddressRange>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct NameConstraints {
    domains: BTreeSet<String>,
    ip_ranges: BTreeSet<AddressRange>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
struct AddressRange {
    /// The first address.
    network: IpAddr,
    prefix_bits: u8,
}

impl NameConstraints {
    /// Returns constraints that allow the given domains and ranges, and the hosts of all `nodes`.
    ///
    /// For a host that the options do not cover, they allow the parent domain if another host shares it, the /24
    /// network of a private IPv4 address, and otherwise only the host.
    pub(super) fn new(args: &ConstraintArgs, nodes: &[Node]) -> NameConstraints {
        NameConstraints::default().extended(args, nodes)
    }

    /// Like [`NameConstraints::new`], but also allows what these constraints allow.
    pub(super) fn extended(mut self, args: &ConstraintArgs, nodes: &[Node]) -> NameConstraints {
        self.domains.extend(args.domain.iter().cloned());
        self.ip_ranges.extend(&args.ip_range);

        for name in nodes.iter().flat_map(Node::certificate_names) {
            if self.allows(&name) {
                continue;
            }

            match name.parse() {
                Ok(address) => self.ip_ranges.insert(AddressRange::default_for(address)),
                Err(_) => self.domains.insert(default_domain(&name, nodes).to_owned()),
            };
        }

        self
    }

    /// Fails unless the constraints allow every name in the certificate of `node`.
    pub(super) fn check(&self, node: &Node) -> Result<(), Failure> {
        let Some(name) = node
            .certificate_names()
            .into_iter()
            .find(|name| !self.allows(name))
        else {
            return Ok(());
        };

        Err(Failure::msg(format!(
            "the CA cannot sign for {name}, because it is limited to {self}. Use such a host, or first replace the CA: \
             run `thalweg security rotate-ca start` with --domain or --ip-range, and then the steps that it prints"
        )))
    }

    fn allows(&self, name: &str) -> bool {
        match name.parse() {
            Ok(address) => self.ip_ranges.iter().any(|range| range.contains(address)),
            Err(_) => self.domains.iter().any(|domain| is_in_domain(name, domain)),
        }
    }

    /// Returns the X.509 extension. A kind of name that it does not mention would be unconstrained.
    pub(super) fn to_extension(&self) -> rcgen::NameConstraints {
        let mut permitted_subtrees =
            Vec::from_iter(self.domains.iter().cloned().map(GeneralSubtree::DnsName));
        if self.domains.is_empty() {
            permitted_subtrees.push(GeneralSubtree::DnsName(RESERVED_DOMAIN.to_owned()));
        }
        permitted_subtrees.extend(self.ip_ranges.iter().map(|range| range.to_subtree()));

        let mut excluded_subtrees = Vec::new();
        if self.ip_ranges.is_empty() {
            for address in [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()] {
                excluded_subtrees.push(AddressRange::around(address, 0).to_subtree());
            }
        }

        rcgen::NameConstraints {
            permitted_subtrees,
            excluded_subtrees,
        }
    }
}

impl fmt::Display for NameConstraints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut names = Vec::from_iter(self.domains.iter().cloned());
        for AddressRange {
            network,
            prefix_bits,
        } in &self.ip_ranges
        {
            names.push(format!("{network}/{prefix_bits}"));
        }

        f.write_str(&names.join(", "))
    }
}

impl AddressRange {
    fn parse(text: &str) -> Result<AddressRange, InvalidValue> {
        let (address, prefix_bits) = text.split_once('/').ok_or(InvalidValue::AddressRange)?;
        let address: IpAddr = address.parse().map_err(|_| InvalidValue::AddressRange)?;
        let prefix_bits: u8 = prefix_bits
            .parse()
            .map_err(|_| InvalidValue::AddressRange)?;
        if prefix_bits > address_bits(address) {
            return Err(InvalidValue::PrefixTooLong);
        }

        let range = AddressRange::around(address, prefix_bits);
        if range.network != address {
            return Err(InvalidValue::BitsAfterPrefix);
        }

        Ok(range)
    }

    fn default_for(address: IpAddr) -> AddressRange {
        match address {
            IpAddr::V4(v4) if v4.is_private() => AddressRange::around(address, 24),
            _ => AddressRange::around(address, address_bits(address)),
        }
    }

    /// Returns the range with this prefix length that contains `address`.
    fn around(address: IpAddr, prefix_bits: u8) -> AddressRange {
        let bits = u32::from(prefix_bits);
        let network = match address {
            IpAddr::V4(v4) => (v4 & Ipv4Addr::from(!u32::MAX.unbounded_shr(bits))).into(),
            IpAddr::V6(v6) => (v6 & Ipv6Addr::from(!u128::MAX.unbounded_shr(bits))).into(),
        };

        AddressRange {
            network,
            prefix_bits,
        }
    }

    fn contains(self, address: IpAddr) -> bool {
        AddressRange::around(address, self.prefix_bits) == self
    }

    fn to_subtree(self) -> GeneralSubtree {
        GeneralSubtree::IpAddress(CidrSubnet::from_addr_prefix(self.network, self.prefix_bits))
    }
}

fn address_bits(address: IpAddr) -> u8 {
    if address.is_ipv4() { 32 } else { 128 }
}

fn parse_domain(text: &str) -> Result<String, InvalidValue> {
    if !is_domain_name(text) || text.parse::<IpAddr>().is_ok() {
        return Err(InvalidValue::Domain);
    }

    Ok(text.to_ascii_lowercase())
}

fn is_in_domain(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain)
        .is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

/// Returns the parent domain of `host` if it contains another host and is not a top-level domain, or else `host`.
fn default_domain<'a>(host: &'a str, nodes: &[Node]) -> &'a str {
    let Some((_, parent)) = host.split_once('.') else {
        return host;
    };

    let is_top_level = !parent.contains('.');
    let is_shared = nodes
        .iter()
        .any(|node| node.host != host && is_in_domain(&node.host, parent));

    if is_shared && !is_top_level {
        parent
    } else {
        host
    }
}
