//! Handles RestoreMetadata, with which `thalweg cluster restore` sets the metadata that Kafka's requests cannot.

use crate::configs::config_record;
use crate::resource_types::{GROUP_RESOURCE_TYPE, TOPIC_RESOURCE_TYPE};
use crate::scram::{check_iterations, check_user_and_mechanism, scram_record};
use crate::{Controller, ControllerResult, VersionedRecord};
use auth::ScramCredential;
use config::{DLQ_AUTHOR_CONFIG, RestoreSource};
use protocol::messages::producer_ids_record::ProducerIdsRecord;
use protocol::messages::restore_metadata_request::{RestoreMetadataRequest, RestoredCredential};
use protocol::messages::restore_metadata_response::RestoreMetadataResponse;
use types::{ApiError, ErrorCode, LeaderEpoch};

/// The maximum number of items in one request, so that its records fit in one batch of the metadata log.
const MAX_ITEMS_PER_REQUEST: usize = 1_000;
/// The highest producer ID that a restore may skip to. It leaves enough IDs to allocate.
const MAX_NEXT_PRODUCER_ID: i64 = i64::MAX / 2;

/// Returns the record after which no producer ID below `next_producer_id` is allocated.
pub(crate) fn skip_producer_ids_record(next_producer_id: i64) -> VersionedRecord {
    let record = ProducerIdsRecord {
        broker_id: -1,
        broker_epoch: -1,
        next_producer_id,
        ..Default::default()
    };
    (record.into(), 0)
}

impl Controller {
    /// Returns the leader epoch of the partitions that are added to a topic. A restore adds them to a topic that has
    /// too many for one request, and they then need an epoch above those of their restored batches.
    pub(crate) fn initial_leader_epoch(&self, topic: &str) -> LeaderEpoch {
        let restore_config =
            self.image
                .config(TOPIC_RESOURCE_TYPE, topic, RestoreSource::CONFIG_NAME);

        match restore_config.map(str::parse::<RestoreSource>) {
            Some(Ok(source)) => source.leader_epoch,
            Some(Err(_)) | None => LeaderEpoch(0),
        }
    }

    /// Raises the next producer ID, adds SCRAM credentials, and sets the authors of dead-letter configs.
    ///
    /// # Errors
    ///
    /// Returns INVALID_REQUEST if the request has more than 1,000 items, or would exhaust the producer IDs.
    pub fn restore_metadata(
        &self,
        request: &RestoreMetadataRequest<'_>,
    ) -> Result<ControllerResult<RestoreMetadataResponse<'static>>, ApiError> {
        check_limits(request)?;

        let mut records = Vec::new();
        if request.next_producer_id > self.image.next_producer_id() {
            records.push(skip_producer_ids_record(request.next_producer_id));
        }

        let mut response = RestoreMetadataResponse::default();
        for user in &request.credentials {
            match self.restore_credential(user) {
                Ok(record) => records.push(record),
                Err(error) => {
                    let warning = format!("user {} was not restored: {}", user.name, error.message);
                    response.warnings.push(warning.into());
                }
            }
        }

        for group in &request.dead_letter_authors {
            let author = group.author.as_deref();
            let record = config_record(
                GROUP_RESOURCE_TYPE,
                &group.group_id,
                DLQ_AUTHOR_CONFIG,
                author,
            );
            records.push(record);
        }

        Ok(ControllerResult { records, response })
    }

    /// Returns the record that restores a SCRAM credential, unless the user has a different one in this cluster.
    fn restore_credential(
        &self,
        user: &RestoredCredential<'_>,
    ) -> Result<VersionedRecord, ApiError> {
        let hash = check_user_and_mechanism(&user.name, user.mechanism)?;
        check_iterations(user.iterations)?;
        self.check_password_allowed(&user.name)?;

        // The new cluster's brokers and its operator may be using the existing credential.
        let existing = self.image.scram_credential(user.mechanism, &user.name);
        if existing.is_some_and(|existing| existing.stored_key != user.stored_key) {
            return Err(ApiError::new(
                ErrorCode::DuplicateResource,
                "it exists in this cluster, and keeps its password",
            ));
        }

        let credential = ScramCredential {
            salt: user.salt.to_vec(),
            stored_key: user.stored_key.to_vec(),
            server_key: user.server_key.to_vec(),
            iterations: user.iterations,
        };
        Ok(scram_record(&user.name, hash, credential))
    }
}

fn check_limits(request: &RestoreMetadataRequest<'_>) -> Result<(), ApiError> {
    if request.credentials.len() + request.dead_letter_authors.len() > MAX_ITEMS_PER_REQUEST {
        let reason =
            format!("a request can restore at most {MAX_ITEMS_PER_REQUEST} users and groups");
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }

    if request.next_producer_id > MAX_NEXT_PRODUCER_ID {
        let reason = format!("producer ID {} is too high", request.next_producer_id);
        return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
    }

    Ok(())
}
