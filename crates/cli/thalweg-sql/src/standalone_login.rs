//! The login of SQL ports that belong to no node.
//!
//! Every statement on such a port runs as the Kafka user of the process. The Kafka protocol cannot check another user's
//! ACLs, so admitting other users would lend them its permissions. The ports therefore have a single account.

use auth::{AuthError, BearerToken, CredentialStore, ScramCredential, ScramHash, Secret};
use cli_common::output::Failure;
use schema_registry::ServiceAccount;
use std::fs::OpenOptions;
use std::io::{self, Write};
use std::num::NonZeroU32;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use supervisor::ClusterAccess;

/// The user name that goes with a generated password.
pub(crate) const GENERATED_USER: &str = "sql";
/// The PBKDF2 iteration count, which is PostgreSQL's default.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).expect("4096 is not zero");

/// Returns the account that guards the Kafka credentials of `access`, or `None` if there are none to guard. It is the
/// Kafka user's own name and password. A certificate, ticket or token has none, and gets `generated_password` instead.
pub(crate) fn account(
    access: &ClusterAccess,
    generated_password: impl FnOnce() -> Result<Secret, Failure>,
) -> Result<Option<ServiceAccount>, Failure> {
    if !access.service.has_credentials() {
        return Ok(None);
    }

    let security = access.cluster()?.security;
    let (user, password) = match security.and_then(|security| security.user_and_password()) {
        Some(kafka_login) => kafka_login,
        None => (GENERATED_USER.to_owned(), generated_password()?),
    };
    Ok(Some(ServiceAccount { user, password }))
}

/// Returns the password in `file`. Generates one first if the file is missing or empty.
pub(crate) fn stored_password(file: &Path) -> io::Result<Secret> {
    match std::fs::File::open(file).and_then(text_file::read_to_string) {
        Ok(text) if !text.trim().is_empty() => return Ok(Secret::new(text.trim())),
        // Create the file again, because other users may be able to read this one.
        Ok(_) => std::fs::remove_file(file)?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }

    if let Some(dir) = file.parent() {
        std::fs::create_dir_all(dir)?;
    }
    let mut output = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(file)?;

    let password = network::random_hex();
    output.write_all(format!("{password}\n").as_bytes())?;
    output.sync_all()?;
    Ok(Secret::new(password))
}

/// Returns the store against which a Postgres port verifies the password of `account`.
pub(crate) fn postgres_accounts(
    account: &ServiceAccount,
) -> Arc<dyn CredentialStore + Send + Sync> {
    let password = account.password.expose_secret();
    let salt = network::random_hex().into_bytes();

    Arc::new(SingleAccount {
        user: account.user.clone(),
        credential: ScramCredential::from_password(ScramHash::Sha256, password, salt, ITERATIONS),
        fake_salt_secret: network::random_hex(),
    })
}

struct SingleAccount {
    user: String,
    credential: ScramCredential,
    fake_salt_secret: String,
}

impl CredentialStore for SingleAccount {
    fn is_password(&self, _: &str, _: &Secret) -> bool {
        false
    }

    fn scram_credential(&self, hash: ScramHash, user: &str) -> Option<ScramCredential> {
        (hash == ScramHash::Sha256 && user == self.user).then(|| self.credential.clone())
    }

    fn delegation_token(&self, _: ScramHash, _: &str) -> Option<(String, ScramCredential, i64)> {
        None
    }

    fn validate_bearer_token(&self, _: &str) -> Result<BearerToken, AuthError> {
        Err("the Postgres port accepts only passwords".into())
    }

    fn new_nonce(&self) -> String {
        network::random_hex()
    }

    fn fake_salt_secret(&self) -> &[u8] {
        self.fake_salt_secret.as_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::PermissionsExt;
    use test_util::TempDir;

    fn login(protocol: &str, jaas_options: &str) -> Option<String> {
        let jaas =
            format!("ScramLoginModule required username=\"etl\" password=\"own\" {jaas_options};");
        let mut access = ClusterAccess::unsecured("127.0.0.1:1");
        access.service.properties.extend([
            ("security.protocol".to_owned(), protocol.to_owned()),
            ("sasl.mechanism".to_owned(), "SCRAM-SHA-256".to_owned()),
            ("sasl.jaas.config".to_owned(), jaas),
        ]);

        let account = account(&access, || Ok(Secret::new("generated"))).unwrap()?;
        Some(format!(
            "{}:{}",
            account.user,
            account.password.expose_secret()
        ))
    }

    #[test]
    fn any_kafka_credentials_are_guarded_by_a_password() {
        assert_eq!(login("PLAINTEXT", ""), None);
        assert_eq!(login("SASL_PLAINTEXT", "").unwrap(), "etl:own");
        assert_eq!(
            login("SASL_PLAINTEXT", "tokenauth=\"true\"").unwrap(),
            "sql:generated"
        );
    }

    #[test]
    fn generated_password_is_private_kept_and_never_empty() {
        let dir = TempDir::new("sql-password");
        let file = dir.join("password");
        std::fs::write(&file, "\n").unwrap();

        let password = stored_password(&file).unwrap();

        assert!(password.expose_secret().len() >= 32);
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o077, 0);
        assert_eq!(stored_password(&file).unwrap(), password);
    }
}
