//! Creates and deletes the SCRAM credentials of users (KIP-554).

use super::Admin;
use crate::error::Error;
use auth::{ITERATIONS_MAX, ITERATIONS_MIN, Mechanism, ScramHash};
use protocol::messages::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use std::num::NonZeroU32;

/// The PBKDF2 iteration count of new credentials, which is also the default of Kafka's tools.
const ITERATIONS: NonZeroU32 =
    NonZeroU32::new(ITERATIONS_MIN.unsigned_abs()).expect("the minimum is positive");

impl Admin {
    /// Returns the mechanisms for which a user has credentials; empty if the user does not exist.
    ///
    /// # Errors
    /// Fails if this client may not describe the cluster.
    pub async fn scram_hashes(&self, user: &str) -> Result<Vec<ScramHash>, Error> {
        let users = self.scram_users().await?;
        let Some((_, mechanisms)) = users.into_iter().find(|(name, _)| name == user) else {
            return Ok(Vec::new());
        };

        let mut hashes = vec![ScramHash::Sha256, ScramHash::Sha512];
        hashes.retain(|hash| {
            mechanisms
                .iter()
                .any(|name| name == Mechanism::Scram(*hash).name())
        });
        Ok(hashes)
    }

    /// Sets a user's password for the mechanisms `hashes`, and deletes the other credentials among `previous`, which
    /// would still accept the old password.
    ///
    /// # Errors
    /// Fails as [`Admin::set_scram_password`] does. Some mechanisms may have been changed already.
    pub async fn replace_scram_password(
        &self,
        user: &str,
        password: &str,
        hashes: &[ScramHash],
        previous: &[ScramHash],
    ) -> Result<(), Error> {
        for hash in hashes {
            self.set_scram_password(user, *hash, password).await?;
        }
        for hash in previous.iter().filter(|hash| !hashes.contains(hash)) {
            self.delete_scram_credential(user, *hash).await?;
        }
        Ok(())
    }

    /// Creates or replaces a user's credential for one SCRAM mechanism. The password is salted and hashed in this
    /// process. Brokers accept it as soon as they have replicated the change, which is usually within milliseconds.
    ///
    /// # Errors
    /// Fails if this client may not alter the cluster, or if the user name is empty or reserved.
    pub async fn set_scram_password(
        &self,
        user: &str,
        hash: ScramHash,
        password: &str,
    ) -> Result<(), Error> {
        self.set_scram_credential(user, hash, password, ITERATIONS)
            .await
    }

    /// Works like [`Admin::set_scram_password`], with a PBKDF2 iteration count from 4,096 to 16,384.
    ///
    /// # Errors
    /// Fails as [`Admin::set_scram_password`] does, and if `iterations` is out of range.
    pub async fn set_scram_credential(
        &self,
        user: &str,
        hash: ScramHash,
        password: &str,
        iterations: NonZeroU32,
    ) -> Result<(), Error> {
        let Ok(count @ ITERATIONS_MIN..=ITERATIONS_MAX) = i32::try_from(iterations.get()) else {
            return Err(Error::Invalid(format!(
                "cannot set the password: iterations must be from {ITERATIONS_MIN} to {ITERATIONS_MAX}"
            )));
        };

        let salt = channel::random_hex().into_bytes();
        let upsertion = ScramCredentialUpsertion {
            name: user.into(),
            mechanism: hash.code(),
            iterations: count,
            salted_password: hash.salted_password(password, &salt, iterations).into(),
            salt: salt.into(),
            ..ScramCredentialUpsertion::default()
        };

        let request = AlterUserScramCredentialsRequest {
            upsertions: vec![upsertion],
            ..Default::default()
        };
        self.alter_scram_credentials("cannot set the password", &request)
            .await
    }

    /// Deletes a user's credential for one SCRAM mechanism. The user's open connections, ACLs and quotas remain.
    ///
    /// # Errors
    /// Fails if this client may not alter the cluster, and with `RESOURCE_NOT_FOUND` if there is no such credential.
    pub async fn delete_scram_credential(&self, user: &str, hash: ScramHash) -> Result<(), Error> {
        let deletion = ScramCredentialDeletion {
            name: user.into(),
            mechanism: hash.code(),
            ..Default::default()
        };
        let request = AlterUserScramCredentialsRequest {
            deletions: vec![deletion],
            ..Default::default()
        };
        self.alter_scram_credentials("cannot delete the user's credential", &request)
            .await
    }

    async fn alter_scram_credentials(
        &self,
        context: &'static str,
        request: &AlterUserScramCredentialsRequest<'_>,
    ) -> Result<(), Error> {
        let attempt = async || {
            let frame = self
                .client
                .send(&self.client.controller_channel().await?, request)
                .await?;
            let response = frame.decode()?;

            for result in &response.results {
                let message = result.error_message.as_deref();
                Error::check_error_code(context, result.error_code, message)?;
            }
            Ok(())
        };

        self.client.with_retries(context, attempt).await
    }
}
