//! The syntax of `bootstrap.servers`.

/// Returns each `HOST:PORT` in a value of `bootstrap.servers`. As in Kafka, a listener name before an address, such as
/// `SASL_SSL://`, is ignored: only `security.protocol` selects the protocol.
pub fn bootstrap_addresses(bootstrap: &str) -> impl Iterator<Item = &str> {
    bootstrap
        .split(',')
        .map(str::trim)
        .filter(|entry| !entry.is_empty())
        .map(|entry| {
            entry
                .split_once("://")
                .map_or(entry, |(_, address)| address)
        })
}

#[cfg(test)]
mod tests {
    use super::bootstrap_addresses;

    #[test]
    fn listener_names_and_spaces_are_ignored() {
        let addresses: Vec<&str> =
            bootstrap_addresses("SASL_SSL://a:1, b:2 ,,in-1://[::1]:3 ").collect();
        assert_eq!(addresses, ["a:1", "b:2", "[::1]:3"]);
    }
}
