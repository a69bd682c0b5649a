//! Resolves the security settings of a mirror, without showing a resolved value in an error.
//!
//! A user who may change a mirror chooses the placeholders and reads the errors, but the values belong to the broker.

use crate::cluster::MirrorError;
use client::ClientSecurity;
use config::Properties;
use std::sync::Arc;

/// Returns the TLS and SASL settings in `properties`, which also configure the providers of their placeholders.
pub(crate) fn read(properties: &Properties) -> Result<Option<Arc<ClientSecurity>>, MirrorError> {
    // Kerberos names its keytab and principal in the errors of every later login.
    let mechanism = properties.get("sasl.mechanism").unwrap_or("GSSAPI");
    let uses_kerberos = mechanism.trim().eq_ignore_ascii_case("GSSAPI");
    let jaas_config = properties.get("sasl.jaas.config").unwrap_or_default();
    if uses_kerberos && has_placeholder(jaas_config) {
        return Err("sasl.jaas.config cannot contain a placeholder with sasl.mechanism=GSSAPI, which is the default. \
                    Set the mechanism, or name the keytab directly"
            .into());
    }

    let resolved = network::resolve_placeholders(properties).map_err(|error| error.to_string())?;
    let error = match ClientSecurity::read(&|name| resolved.get(name).map(str::to_owned)) {
        Ok(security) => return Ok(security),
        Err(error) => error.to_string(),
    };

    // A message that also arises without resolving anything cannot contain a resolved value.
    let unresolved = ClientSecurity::read(&|name| properties.get(name).map(str::to_owned));
    let is_safe_to_show =
        unresolved.is_err_and(|unresolved_error| unresolved_error.to_string() == error);
    if is_safe_to_show {
        return Err(error.into());
    }

    let settings = properties
        .iter()
        .filter(|(_, value)| has_placeholder(value));
    let names = Vec::from_iter(settings.map(|(name, _)| name)).join(", ");
    Err(format!(
        "the security settings are invalid with the secrets in {names}. The reason could reveal a secret; to see it, \
         run `thalweg cluster describe --command-config` with the same settings on this broker's machine"
    )
    .into())
}

fn has_placeholder(value: &str) -> bool {
    value.contains("${")
}

#[cfg(test)]
mod tests {
    use super::read;
    use config::Properties;
    use test_util::TempDir;

    fn read_error(mechanism: &str, jaas: &str) -> String {
        let dir = TempDir::new("mirror-secret");
        std::fs::write(dir.join("key"), "s3cret").unwrap();
        let placeholder = format!("${{dir:{}:key}}", dir.display());

        let properties = Properties::parse(&format!(
            "config.providers=dir
             config.providers.dir.class=org.apache.kafka.common.config.provider.DirectoryConfigProvider
             security.protocol=SASL_PLAINTEXT
             sasl.oauthbearer.token.endpoint.url=https://idp.example/token
             sasl.mechanism={mechanism}
             sasl.jaas.config={}",
            jaas.replace("SECRET", &placeholder)
        ));
        read(&properties).map(drop).unwrap_err().to_string()
    }

    #[test]
    fn errors_do_not_show_resolved_values() {
        for (mechanism, jaas) in [
            ("PLAIN", "SECRET"),
            ("PLAIN", "Module required SECRET;"),
            (
                "GSSAPI",
                "Krb5LoginModule required useKeyTab=true keyTab=SECRET principal=a serviceName=k;",
            ),
            (
                "OAUTHBEARER",
                "Module required clientId=a clientSecret=b ssl.truststore.location=SECRET;",
            ),
        ] {
            let error = read_error(mechanism, jaas);

            assert!(error.contains("sasl.jaas.config"), "{error}");
            assert!(!error.contains("s3cret"), "{error}");
        }
    }

    #[test]
    fn error_that_does_not_depend_on_a_secret_is_shown() {
        let error = read_error("PLAIN", "Module required password=SECRET;");

        assert!(error.contains("missing the username"), "{error}");
    }
}
