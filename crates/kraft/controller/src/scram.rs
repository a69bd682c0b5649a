//! Handles AlterUserScramCredentials, which manages SCRAM users (KIP-554).
//!
//! The client sends a salted password, but the log stores only the derived keys needed to verify a login. Validation
//! rules and error messages match Kafka's.

use crate::{Controller, ControllerResult, VersionedRecord};
use auth::{ITERATIONS_MAX, ITERATIONS_MIN, ScramCredential, ScramHash};
use config::{CERTIFICATE_ONLY_USERS, is_certificate_only_user};
use protocol::custom_tagged_fields::REVOKE_LOGINS_TAG;
use protocol::messages::alter_user_scram_credentials_request::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use protocol::messages::alter_user_scram_credentials_response::{
    AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
};
use protocol::messages::remove_user_scram_credential_record::RemoveUserScramCredentialRecord;
use protocol::messages::user_scram_credential_record::UserScramCredentialRecord;
use protocol::metadata_record::MetadataRecord;
use protocol::wire::UnknownTags;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use types::{ApiError, ErrorCode};

/// Returns the metadata record for a credential.
#[must_use]
pub fn scram_record(user: &str, hash: ScramHash, credential: ScramCredential) -> VersionedRecord {
    let record = UserScramCredentialRecord {
        name: Cow::Owned(user.to_owned()),
        mechanism: hash.code(),
        salt: Cow::Owned(credential.salt),
        stored_key: Cow::Owned(credential.stored_key),
        server_key: Cow::Owned(credential.server_key),
        iterations: credential.iterations,
        ..UserScramCredentialRecord::default()
    };
    (record.into(), 0)
}

impl Controller {
    /// Updates or deletes each user's credential and returns a result per user. A user may appear only once in a
    /// request. Unlike in Kafka, a user who is deleted loses the delegation tokens too.
    #[must_use]
    pub fn alter_scram_credentials(
        &self,
        request: &AlterUserScramCredentialsRequest<'_>,
    ) -> ControllerResult<AlterUserScramCredentialsResponse<'static>> {
        let mut outcomes = BTreeMap::new();
        for deletion in &request.deletions {
            let outcome = self.delete_credential(deletion);
            add_outcome(&mut outcomes, &deletion.name, outcome);
        }
        for upsertion in &request.upsertions {
            let outcome = self.set_credential(upsertion);
            add_outcome(&mut outcomes, &upsertion.name, outcome);
        }

        let mut changes = Vec::new();
        let mut revoked_users = BTreeSet::new();
        let mut response = AlterUserScramCredentialsResponse::default();
        for (user, outcome) in outcomes {
            let mut result = AlterUserScramCredentialsResult {
                user: Cow::Owned(user.to_owned()),
                error_message: None,
                ..AlterUserScramCredentialsResult::default()
            };

            match outcome {
                Ok(record) => {
                    if is_revocation(&record.0) {
                        result.unknown_tags = revocation_tag();
                        revoked_users.insert(user);
                    } else if self.removes_last_credential(&record.0) {
                        revoked_users.insert(user);
                    }
                    changes.push(record);
                }
                Err(error) => {
                    result.error_code = error.code.code();
                    result.error_message = Some(error.message);
                }
            }
            response.results.push(result);
        }

        // The tokens go first, so that none outlives its user if only the first of several batches is committed.
        let mut records = self.remove_tokens_of(&revoked_users);
        records.extend(changes);
        ControllerResult { records, response }
    }

    fn removes_last_credential(&self, record: &MetadataRecord<'_>) -> bool {
        let MetadataRecord::RemoveUserScramCredential(removal) = record else {
            return false;
        };

        let remaining = [ScramHash::Sha256, ScramHash::Sha512]
            .map(ScramHash::code)
            .into_iter()
            .filter(|mechanism| *mechanism != removal.mechanism)
            .find_map(|mechanism| self.image.scram_credential(mechanism, &removal.name));
        remaining.is_none()
    }

    pub(crate) fn check_password_allowed(&self, user: &str) -> Result<(), ApiError> {
        let reserved = self.settings.node_configs.get(CERTIFICATE_ONLY_USERS);
        if is_certificate_only_user(reserved.map(String::as_str), user) {
            let reason = format!(
                "{user} is reserved for a certificate in {CERTIFICATE_ONLY_USERS}: choose another name"
            );
            return Err(ApiError::new(ErrorCode::UnacceptableCredential, reason));
        }
        Ok(())
    }

    fn delete_credential(
        &self,
        deletion: &ScramCredentialDeletion<'_>,
    ) -> Result<VersionedRecord, ApiError> {
        check_user_and_mechanism(&deletion.name, deletion.mechanism)?;

        let existing = self
            .image
            .scram_credential(deletion.mechanism, &deletion.name);
        if existing.is_none() {
            let reason = "Attempt to delete a user credential that does not exist";
            return Err(ApiError::new(ErrorCode::ResourceNotFound, reason));
        }

        let record = RemoveUserScramCredentialRecord {
            name: Cow::Owned(deletion.name.to_string()),
            mechanism: deletion.mechanism,
            ..RemoveUserScramCredentialRecord::default()
        };
        Ok((record.into(), 0))
    }

    fn set_credential(
        &self,
        upsertion: &ScramCredentialUpsertion<'_>,
    ) -> Result<VersionedRecord, ApiError> {
        self.check_password_allowed(&upsertion.name)?;
        let hash = check_user_and_mechanism(&upsertion.name, upsertion.mechanism)?;
        check_iterations(upsertion.iterations)?;

        let credential = ScramCredential::from_salted_password(
            hash,
            &upsertion.salted_password,
            upsertion.salt.to_vec(),
            upsertion.iterations,
        );

        let mut record = scram_record(&upsertion.name, hash, credential);
        if upsertion.unknown_tags.get(REVOKE_LOGINS_TAG).is_some()
            && let MetadataRecord::UserScramCredential(credential) = &mut record.0
        {
            credential.unknown_tags = revocation_tag();
        }
        Ok(record)
    }
}

fn revocation_tag() -> UnknownTags {
    UnknownTags::single(REVOKE_LOGINS_TAG, Vec::new())
}

fn is_revocation(record: &MetadataRecord<'_>) -> bool {
    let MetadataRecord::UserScramCredential(credential) = record else {
        return false;
    };
    credential.unknown_tags.get(REVOKE_LOGINS_TAG).is_some()
}

/// Stores the outcome of a change to `user`. A second change replaces it with an error.
fn add_outcome<'a>(
    outcomes: &mut BTreeMap<&'a str, Result<VersionedRecord, ApiError>>,
    user: &'a str,
    outcome: Result<VersionedRecord, ApiError>,
) {
    if outcomes.contains_key(user) {
        let reason = "A user credential cannot be altered twice in the same request";
        let error = ApiError::new(ErrorCode::DuplicateResource, reason);
        outcomes.insert(user, Err(error));
    } else {
        outcomes.insert(user, outcome);
    }
}

pub(crate) fn check_iterations(iterations: i32) -> Result<(), ApiError> {
    match iterations {
        ..ITERATIONS_MIN => Err(ApiError::new(
            ErrorCode::UnacceptableCredential,
            "Too few iterations",
        )),
        ITERATIONS_MIN..=ITERATIONS_MAX => Ok(()),
        _ => Err(ApiError::new(
            ErrorCode::UnacceptableCredential,
            "Too many iterations",
        )),
    }
}

/// Validates a user name and a SCRAM mechanism code, and returns the mechanism's hash function.
pub(crate) fn check_user_and_mechanism(user: &str, mechanism: i8) -> Result<ScramHash, ApiError> {
    if user.is_empty() {
        return Err(ApiError::new(
            ErrorCode::UnacceptableCredential,
            "Username must not be empty",
        ));
    }

    // Reject the user names `*` and `ANONYMOUS`, which would be mistaken for the wildcard and anonymous principals
    // (attack S37 in `docs/internals/attacks.md`). Kafka allows creating such users.
    if ["*", "ANONYMOUS"].contains(&user) {
        let reason =
            format!("{user} is a reserved name and cannot be used to log in: choose another name");
        return Err(ApiError::new(ErrorCode::UnacceptableCredential, reason));
    }

    ScramHash::from_code(mechanism).ok_or_else(|| {
        ApiError::new(
            ErrorCode::UnsupportedSaslMechanism,
            "Unknown SCRAM mechanism",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Settings;
    use types::SeededRng;

    fn controller() -> Controller {
        let settings = Settings {
            node_id: types::NodeId(1),
            cluster_id: "c".to_owned(),
            num_partitions: 1,
            default_replication_factor: 1,
            delete_topic_enable: true,
            session_timeout_ms: 9000,
            unclean_recovery_timeout_ms: 15_000,
            partition_changes_per_batch: crate::PARTITION_CHANGES_PER_BATCH,
            node_configs: BTreeMap::new(),
            tokens: None,
        };
        Controller::new(settings, SeededRng::new(1))
    }

    fn upsertion(name: &str, mechanism: i8, iterations: i32) -> ScramCredentialUpsertion<'_> {
        let (salt, salted_password) = (Cow::Borrowed(&b"salt"[..]), Cow::Borrowed(&b"salted"[..]));
        ScramCredentialUpsertion {
            name: Cow::Borrowed(name),
            mechanism,
            iterations,
            salt,
            salted_password,
            ..ScramCredentialUpsertion::default()
        }
    }

    fn deletion(name: &str, mechanism: i8) -> ScramCredentialDeletion<'_> {
        ScramCredentialDeletion {
            name: Cow::Borrowed(name),
            mechanism,
            ..ScramCredentialDeletion::default()
        }
    }

    /// Sends a request and applies its records. Returns each user's error code.
    fn alter_credentials(
        controller: &mut Controller,
        deletions: Vec<ScramCredentialDeletion<'_>>,
        upsertions: Vec<ScramCredentialUpsertion<'_>>,
    ) -> Vec<(String, ErrorCode)> {
        let request = AlterUserScramCredentialsRequest {
            deletions,
            upsertions,
            ..AlterUserScramCredentialsRequest::default()
        };
        let decision = controller.alter_scram_credentials(&request);
        decision
            .records
            .iter()
            .for_each(|(record, _)| controller.apply(record));
        let code = |code| ErrorCode::from_code(code).expect("the error code should be known");
        decision
            .response
            .results
            .iter()
            .map(|result| (result.user.to_string(), code(result.error_code)))
            .collect()
    }

    #[test]
    fn credential_is_created_and_deleted() {
        let mut controller = controller();
        let alice = |code| vec![("alice".to_owned(), code)];
        assert_eq!(
            alter_credentials(&mut controller, vec![], vec![upsertion("alice", 1, 4096)]),
            alice(ErrorCode::None)
        );
        let credential = controller
            .image()
            .scram_credential(1, "alice")
            .expect("the credential should exist");
        assert_eq!(
            (credential.iterations, credential.stored_key.len()),
            (4096, 32)
        );
        assert_ne!(
            *credential.stored_key,
            b"salted"[..],
            "the log should not store the salted password"
        );
        assert_eq!(
            alter_credentials(&mut controller, vec![deletion("alice", 2)], vec![]),
            alice(ErrorCode::ResourceNotFound)
        );
        assert_eq!(
            alter_credentials(&mut controller, vec![deletion("alice", 1)], vec![]),
            alice(ErrorCode::None)
        );
        assert!(controller.image().scram_credential(1, "alice").is_none());
    }

    #[test]
    fn each_user_gets_its_own_error() {
        let mut controller = controller();
        let upsertions = vec![
            upsertion("", 1, 4096),
            upsertion("few", 1, 4095),
            upsertion("many", 1, 16385),
            upsertion("other", 0, 4096),
            upsertion("twice", 1, 4096),
            upsertion("twice", 2, 4096),
        ];
        let expected = [
            ("", ErrorCode::UnacceptableCredential),
            ("few", ErrorCode::UnacceptableCredential),
            ("many", ErrorCode::UnacceptableCredential),
            ("other", ErrorCode::UnsupportedSaslMechanism),
            ("twice", ErrorCode::DuplicateResource),
        ];
        assert_eq!(
            alter_credentials(&mut controller, vec![], upsertions),
            expected.map(|(user, code)| (user.to_owned(), code))
        );
        assert_eq!(controller.image().scram_credentials().count(), 0);
    }

    /// A user named `*` or `ANONYMOUS` would be mistaken for the wildcard or anonymous principal.
    /// Covers attack S37 of `docs/internals/attacks.md`.
    #[test]
    fn reserved_user_names_are_rejected() {
        for name in ["*", "ANONYMOUS"] {
            let codes =
                alter_credentials(&mut controller(), vec![], vec![upsertion(name, 1, 4096)]);
            assert_eq!(
                codes,
                [(name.to_owned(), ErrorCode::UnacceptableCredential)]
            );
        }
    }
}
