//! Creates and deletes the SCRAM credentials of users (KIP-554).

use super::Admin;
use crate::error::Error;
use auth::{ITERATIONS_MAX, ITERATIONS_MIN, Mechanism, ScramHash};
use protocol::custom_tagged_fields::REVOKE_LOGINS_TAG;
use protocol::messages::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use protocol::wire::UnknownTags;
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
        let upsertion = upsertion(user, hash, password, iterations)?;
        let request = AlterUserScramCredentialsRequest {
            upsertions: vec![upsertion],
            ..Default::default()
        };
        self.alter_scram_credentials("cannot set the password", &request)
            .await
            .map(drop)
    }

    /// Works like [`Admin::set_scram_password`], but also closes the user's open connections at once, and removes the
    /// user's delegation tokens. Change the password of the other mechanism first, or a client could log in again.
    ///
    /// # Errors
    /// Fails as [`Admin::set_scram_password`] does. Also fails, after the password has been set, if the controller is
    /// Apache Kafka or an earlier Thalweg release.
    pub async fn revoke_scram_logins(
        &self,
        user: &str,
        hash: ScramHash,
        password: &str,
    ) -> Result<(), Error> {
        let upsertion = ScramCredentialUpsertion {
            unknown_tags: UnknownTags::single(REVOKE_LOGINS_TAG, Vec::new()),
            ..upsertion(user, hash, password, ITERATIONS)?
        };
        let request = AlterUserScramCredentialsRequest {
            upsertions: vec![upsertion],
            ..Default::default()
        };

        let context = "cannot revoke the user's logins";
        let result_tags = self.alter_scram_credentials(context, &request).await?;
        if result_tags.get(REVOKE_LOGINS_TAG).is_none() {
            return Err(Error::Invalid(format!(
                "{context}: the password is set, but the controller is Apache Kafka or an earlier Thalweg release. \
                 Expire the user's delegation tokens, and delete and create the user"
            )));
        }
        Ok(())
    }

    /// Deletes a user's credential for one SCRAM mechanism. With the last one, Thalweg closes the user's connections
    /// and removes the user's delegation tokens. The ACLs and quotas remain.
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
            .map(drop)
    }

    /// Sends a request for one user, and returns the tagged fields of the result.
    async fn alter_scram_credentials(
        &self,
        context: &'static str,
        request: &AlterUserScramCredentialsRequest<'_>,
    ) -> Result<UnknownTags, Error> {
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

            let result = response.results.first();
            Ok(result
                .map(|result| result.unknown_tags.clone())
                .unwrap_or_default())
        };

        self.client.with_retries(context, attempt).await
    }
}

/// Salts and hashes a password.
fn upsertion<'a>(
    user: &'a str,
    hash: ScramHash,
    password: &str,
    iterations: NonZeroU32,
) -> Result<ScramCredentialUpsertion<'a>, Error> {
    let Ok(count @ ITERATIONS_MIN..=ITERATIONS_MAX) = i32::try_from(iterations.get()) else {
        return Err(Error::Invalid(format!(
            "cannot set the password: iterations must be from {ITERATIONS_MIN} to {ITERATIONS_MAX}"
        )));
    };

    let salt = channel::random_hex().into_bytes();
    Ok(ScramCredentialUpsertion {
        name: user.into(),
        mechanism: hash.code(),
        iterations: count,
        salted_password: hash.salted_password(password, &salt, iterations).into(),
        salt: salt.into(),
        ..ScramCredentialUpsertion::default()
    })
}
