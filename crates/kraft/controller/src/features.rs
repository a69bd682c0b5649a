//! Updates finalized feature levels (KIP-584, KIP-778).

use crate::{Controller, ControllerResult, VersionedRecord};
use metadata::{
    ELIGIBLE_REPLICAS, KRAFT_VERSION, METADATA_VERSION, MetadataVersion, supported_feature,
};
use protocol::messages::feature_level_record::FeatureLevelRecord;
use protocol::messages::update_features_request::{FeatureUpdateKey, UpdateFeaturesRequest};
use protocol::messages::update_features_response::{
    UpdatableFeatureResult, UpdateFeaturesResponse,
};
use std::borrow::Cow;
use types::{ApiError, ErrorCode};

/// Kafka's prefix for the error message.
const UPDATE_FAILED_PREFIX: &str =
    "The update failed for all features since the following feature had an error: ";

/// The kind of downgrade that a request allows.
#[derive(Clone, Copy, PartialEq, Eq)]
enum AllowedDowngrade {
    Disallowed,
    Safe,
    Unsafe,
}

impl Controller {
    /// Handles UpdateFeatures. The first error fails the entire request. On success, versions before 2 include a result
    /// for each feature. `kraft_version` is passed in because the metadata image does not contain it.
    #[must_use]
    pub fn update_features(
        &self,
        request: &UpdateFeaturesRequest<'_>,
        version: i16,
        kraft_version: i16,
    ) -> ControllerResult<UpdateFeaturesResponse<'static>> {
        let mut records: Vec<VersionedRecord> = Vec::new();
        let mut results = Vec::new();
        let mut first_error = None;
        let raised = request
            .feature_updates
            .iter()
            .find(|update| update.feature == METADATA_VERSION);
        let raised =
            raised.and_then(|update| MetadataVersion::from_level(update.max_version_level));
        let next_version = raised.unwrap_or(self.metadata_version());
        for update in &request.feature_updates {
            let checked = self.check_update(update, version, kraft_version);
            match checked.and_then(|()| self.check_cluster_supports(update, next_version)) {
                // Write no record if the level is unchanged. Also write none for `kraft.version`, which must never be
                // stored in a feature level record (KIP-853).
                Ok(()) if self.image.feature_level(&update.feature) == update.max_version_level => {
                }
                Ok(()) if update.feature == KRAFT_VERSION => {}
                Ok(()) => records.push((level_record(update), 0)),
                Err(error) => first_error = first_error.or(Some(error)),
            }
            results.push(UpdatableFeatureResult {
                feature: Cow::Owned(update.feature.to_string()),
                error_message: Some(Cow::Borrowed("The update succeeded.")),
                ..UpdatableFeatureResult::default()
            });
        }
        // Apply all updates or none, so that a failed request never changes only some of the feature levels.
        if first_error.is_some() || request.validate_only {
            records.clear();
        } else {
            records.extend(self.missing_registration_records(next_version));
            let is_raised = |update: &FeatureUpdateKey<'_>| {
                update.feature == ELIGIBLE_REPLICAS && update.max_version_level > 0
            };
            if self.image.feature_level(ELIGIBLE_REPLICAS) == 0
                && request.feature_updates.iter().any(is_raised)
            {
                records.extend(self.cluster_min_isr_records());
            }
        }
        let response = match first_error {
            Some(error) => UpdateFeaturesResponse {
                error_code: error.code.code(),
                error_message: Some(Cow::Owned(format!(
                    "{UPDATE_FAILED_PREFIX}{}",
                    error.message
                ))),
                ..UpdateFeaturesResponse::default()
            },
            None => UpdateFeaturesResponse {
                error_message: None,
                results: if version >= 2 { Vec::new() } else { results },
                ..UpdateFeaturesResponse::default()
            },
        };
        ControllerResult { records, response }
    }

    fn check_update(
        &self,
        update: &FeatureUpdateKey<'_>,
        version: i16,
        kraft_version: i16,
    ) -> Result<(), ApiError> {
        let name = &*update.feature;
        let invalid = |reason: String| Err(ApiError::new(ErrorCode::InvalidUpdateVersion, reason));
        let downgrade = match (version, update.upgrade_type) {
            (0, _) if update.allow_downgrade => AllowedDowngrade::Safe,
            (0, _) | (_, 1) => AllowedDowngrade::Disallowed,
            (_, 2) => AllowedDowngrade::Safe,
            (_, 3) => AllowedDowngrade::Unsafe,
            (_, other) => {
                return invalid(format!(
                    "The controller does not support the given upgrade type {other}."
                ));
            }
        };
        let level = update.max_version_level;
        let now = self.image.feature_level(name);
        if name == KRAFT_VERSION && level == kraft_version {
            return Ok(());
        }
        if name == KRAFT_VERSION && level < kraft_version {
            return invalid(
                "Can't downgrade kraft.version: a dynamic quorum can't be converted back to a static quorum.".into(),
            );
        }
        let Some(supported) = supported_feature(name) else {
            return invalid(format!(
                "The controller does not support the given feature {name}."
            ));
        };
        if level < supported.min || level > supported.max {
            return invalid(format!(
                "Invalid update version {level} for feature {name}. Local controller {} only supports versions {}-{}",
                self.settings.node_id, supported.min, supported.max
            ));
        }
        if level > now && downgrade != AllowedDowngrade::Disallowed {
            return invalid(format!(
                "Invalid update version {level} for feature {name}. Can't downgrade to a newer version."
            ));
        }
        if level < now && downgrade == AllowedDowngrade::Disallowed {
            return invalid(format!(
                "Invalid update version {level} for feature {name}. Can't downgrade the version of this feature without setting the upgrade type to either safe or unsafe downgrade."
            ));
        }
        let versions = MetadataVersion::from_level(now).zip(MetadataVersion::from_level(level));
        if name == METADATA_VERSION
            && versions.is_some_and(|(now, requested)| now.is_lossy_downgrade(requested))
        {
            return invalid(format!(
                "Refusing to perform the requested downgrade of {name} because it might delete metadata information."
            ));
        }
        Ok(())
    }

    /// Rejects a feature level if a registered node does not support it, or if it requires a later `metadata.version`
    /// than `next_version`.
    fn check_cluster_supports(
        &self,
        update: &FeatureUpdateKey<'_>,
        next_version: MetadataVersion,
    ) -> Result<(), ApiError> {
        let (name, level) = (&*update.feature, update.max_version_level);
        let invalid = |reason: String| {
            let reason = format!("Invalid update version {level} for feature {name}. {reason}");
            Err(ApiError::new(ErrorCode::InvalidUpdateVersion, reason))
        };
        if name == ELIGIBLE_REPLICAS && level > 0 && !next_version.has_elr() {
            return invalid(
                "It requires metadata.version 4.0-IV1 or later: upgrade that first.".into(),
            );
        }
        let brokers = self.image.brokers().map(|broker| {
            let known = broker
                .record
                .features
                .iter()
                .find(|feature| feature.name == name);
            let range =
                known.map(|known| (known.min_supported_version, known.max_supported_version));
            ("Broker", broker.record.broker_id, range)
        });
        let others = self
            .image
            .controllers()
            .filter(|other| other.controller_id != self.settings.node_id.0);
        let controllers = others.map(|other| {
            let known = other.features.iter().find(|feature| feature.name == name);
            let range =
                known.map(|known| (known.min_supported_version, known.max_supported_version));
            ("Controller", other.controller_id, range)
        });
        for (role, id, range) in brokers.chain(controllers) {
            let (min, max) = range.unwrap_or((0, 0));
            if !(min..=max).contains(&level) {
                return invalid(format!(
                    "{role} {id} only supports versions {min}-{max}. Upgrade it, or unregister it if it is gone."
                ));
            }
        }
        Ok(())
    }
}

fn level_record(
    update: &FeatureUpdateKey<'_>,
) -> protocol::metadata_record::MetadataRecord<'static> {
    let name = Cow::Owned(update.feature.to_string());
    FeatureLevelRecord {
        name,
        feature_level: update.max_version_level,
        ..FeatureLevelRecord::default()
    }
    .into()
}
