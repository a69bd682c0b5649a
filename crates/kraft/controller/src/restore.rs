//! Handles RestoreMetadata, with which `thalweg cluster restore` sets the metadata that Kafka's requests cannot.

use crate::scram::{check_iterations, check_user_and_mechanism, scram_record};
use crate::{Controller, ControllerResult, VersionedRecord};
use auth::ScramCredential;
use config::{DLQ_AUTHOR_CONFIG, RestoreSource};
use protocol::messages::config_record::ConfigRecord;
use protocol::messages::producer_ids_record::ProducerIdsRecord;
use protocol::messages::restore_metadata_request::{RestoreMetadataRequest, RestoredCredential};
use protocol::messages::restore_metadata_response::RestoreMetadataResponse;
use types::{ApiError, ErrorCode, LeaderEpoch};

const TOPIC_RESOURCE_TYPE: i8 = 2;
const GROUP_RESOURCE_TYPE: i8 = 32;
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
        let mut configs = self.image.configs(TOPIC_RESOURCE_TYPE, topic);
        let source = configs
            .find(|(name, _)| *name == RestoreSource::CONFIG_NAME)
            .and_then(|(_, value)| value.parse::<RestoreSource>().ok());

        source.map_or(LeaderEpoch(0), |source| source.leader_epoch)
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
        let RestoreMetadataRequest {
            next_producer_id,
            ref credentials,
            ref dead_letter_authors,
            ..
        } = *request;
        if credentials.len() + dead_letter_authors.len() > MAX_ITEMS_PER_REQUEST {
            let reason =
                format!("a request can restore at most {MAX_ITEMS_PER_REQUEST} users and groups");
            return Err(ApiError::new(ErrorCode::InvalidRequest, reason));
        }
        if next_producer_id > MAX_NEXT_PRODUCER_ID {
            return Err(ApiError::new(
                ErrorCode::InvalidRequest,
                format!("producer ID {next_producer_id} is too high"),
            ));
        }
        let (mut records, mut warnings) = (Vec::<VersionedRecord>::new(), Vec::new());
        if next_producer_id > self.image.next_producer_id() {
            records.push(skip_producer_ids_record(next_producer_id));
        }
        for user in credentials {
            match self.restore_credential(user) {
                Ok(record) => records.push(record),
                Err(error) => warnings
                    .push(format!("user {} was not restored: {}", user.name, error.message).into()),
            }
        }
        records.extend(dead_letter_authors.iter().map(|group| {
            let record = ConfigRecord {
                resource_type: GROUP_RESOURCE_TYPE,
                resource_name: group.group_id.clone(),
                name: DLQ_AUTHOR_CONFIG.into(),
                value: group.author.clone(),
                ..ConfigRecord::default()
            };
            (record.into_owned().into(), 0)
        }));
        Ok(ControllerResult {
            records,
            response: RestoreMetadataResponse {
                warnings,
                ..Default::default()
            },
        })
    }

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
