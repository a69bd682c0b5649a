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

/// The first UpdateFeatures version whose response has no result for each feature.
const FIRST_VERSION_WITHOUT_RESULTS: i16 = 2;

// The values of `upgrade_type` in a request.
const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
const UNSAFE_DOWNGRADE: i8 = 3;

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
        let next_version = self.metadata_version_after(request);

        // Apply all updates or none, so that a failed request never changes only some of the feature levels.
        let checked = request.feature_updates.iter().try_for_each(|update| {
            self.check_update(update, version, kraft_version)?;
            self.check_cluster_supports(update, next_version)
        });
        if let Err(error) = checked {
            let message = format!("{UPDATE_FAILED_PREFIX}{}", error.message);
            return ControllerResult::response_only(UpdateFeaturesResponse {
                error_code: error.code.code(),
                error_message: Some(Cow::Owned(message)),
                ..UpdateFeaturesResponse::default()
            });
        }

        let records = if request.validate_only {
            Vec::new()
        } else {
            self.feature_update_records(request, next_version)
        };

        let mut response = UpdateFeaturesResponse {
            error_message: None,
            ..UpdateFeaturesResponse::default()
        };
        if version < FIRST_VERSION_WITHOUT_RESULTS {
            response.results = request.feature_updates.iter().map(success_result).collect();
        }

        ControllerResult { records, response }
    }

    /// Returns the `metadata.version` that the cluster has if `request` succeeds.
    fn metadata_version_after(&self, request: &UpdateFeaturesRequest<'_>) -> MetadataVersion {
        let mut updates = request.feature_updates.iter();
        let update = updates.find(|update| update.feature == METADATA_VERSION);

        let requested =
            update.and_then(|update| MetadataVersion::from_level(update.max_version_level));
        requested.unwrap_or(self.metadata_version())
    }

    /// Returns the records that set the levels of a valid request, and those that the new levels require.
    fn feature_update_records(
        &self,
        request: &UpdateFeaturesRequest<'_>,
        next_version: MetadataVersion,
    ) -> Vec<VersionedRecord> {
        let mut records = Vec::new();
        for update in &request.feature_updates {
            // `kraft.version` must never be stored in a feature level record (KIP-853).
            let is_changed = self.image.feature_level(&update.feature) != update.max_version_level;
            if is_changed && update.feature != KRAFT_VERSION {
                records.push((level_record(update), 0));
            }
        }

        records.extend(self.missing_registration_records(next_version));

        let requests_elr = request
            .feature_updates
            .iter()
            .any(|update| update.feature == ELIGIBLE_REPLICAS && update.max_version_level > 0);
        // An eligible leader replica is safe to elect only if the controller and the leaders use the same minimum ISR.
        if requests_elr && self.image.feature_level(ELIGIBLE_REPLICAS) == 0 {
            records.extend(self.cluster_min_isr_records());
        }

        records
    }

    /// Checks that this controller supports the requested level, and that the upgrade type allows the change.
    fn check_update(
        &self,
        update: &FeatureUpdateKey<'_>,
        version: i16,
        kraft_version: i16,
    ) -> Result<(), ApiError> {
        let name = &*update.feature;
        let level = update.max_version_level;
        let downgrade = allowed_downgrade(update, version)?;

        if name == KRAFT_VERSION && level == kraft_version {
            return Ok(());
        }
        if name == KRAFT_VERSION && level < kraft_version {
            return Err(invalid_update(
                "Can't downgrade kraft.version: a dynamic quorum can't be converted back to a static quorum.",
            ));
        }

        let Some(supported) = supported_feature(name) else {
            let reason = format!("The controller does not support the given feature {name}.");
            return Err(invalid_update(reason));
        };
        if level < supported.min || level > supported.max {
            let reason = format!(
                "Local controller {} only supports versions {}-{}",
                self.settings.node_id, supported.min, supported.max
            );
            return Err(invalid_level(update, &reason));
        }

        check_direction(update, self.image.feature_level(name), downgrade)
    }

    /// Rejects a feature level if a registered node does not support it, or if it requires a later `metadata.version`
    /// than `next_version`.
    fn check_cluster_supports(
        &self,
        update: &FeatureUpdateKey<'_>,
        next_version: MetadataVersion,
    ) -> Result<(), ApiError> {
        let name = &*update.feature;
        let level = update.max_version_level;
        if name == ELIGIBLE_REPLICAS && level > 0 && !next_version.has_elr() {
            let reason = "It requires metadata.version 4.0-IV1 or later: upgrade that first.";
            return Err(invalid_level(update, reason));
        }

        for broker in self.image.brokers() {
            let mut features = broker.record.features.iter();
            let feature = features.find(|feature| feature.name == name);
            let range = feature
                .map(|feature| (feature.min_supported_version, feature.max_supported_version));
            check_node_supports(update, "Broker", broker.record.broker_id, range)?;
        }

        for controller in self.image.controllers() {
            // `check_update` has already checked this controller's own levels.
            if controller.controller_id == self.settings.node_id.0 {
                continue;
            }

            let mut features = controller.features.iter();
            let feature = features.find(|feature| feature.name == name);
            let range = feature
                .map(|feature| (feature.min_supported_version, feature.max_supported_version));
            check_node_supports(update, "Controller", controller.controller_id, range)?;
        }

        Ok(())
    }
}

/// Returns the kind of downgrade that an update allows. Version 0 of the request has a flag instead of an upgrade type.
fn allowed_downgrade(
    update: &FeatureUpdateKey<'_>,
    version: i16,
) -> Result<AllowedDowngrade, ApiError> {
    let upgrade_type = match version {
        0 if update.allow_downgrade => SAFE_DOWNGRADE,
        0 => UPGRADE,
        _ => update.upgrade_type,
    };

    match upgrade_type {
        UPGRADE => Ok(AllowedDowngrade::Disallowed),
        SAFE_DOWNGRADE => Ok(AllowedDowngrade::Safe),
        UNSAFE_DOWNGRADE => Ok(AllowedDowngrade::Unsafe),
        other => Err(invalid_update(format!(
            "The controller does not support the given upgrade type {other}."
        ))),
    }
}

/// Checks that an update moves a feature in the direction that the request declares, and loses no metadata.
fn check_direction(
    update: &FeatureUpdateKey<'_>,
    current_level: i16,
    downgrade: AllowedDowngrade,
) -> Result<(), ApiError> {
    let level = update.max_version_level;
    if level > current_level && downgrade != AllowedDowngrade::Disallowed {
        return Err(invalid_level(update, "Can't downgrade to a newer version."));
    }
    if level < current_level && downgrade == AllowedDowngrade::Disallowed {
        let reason = "Can't downgrade the version of this feature without setting the upgrade \
                      type to either safe or unsafe downgrade.";
        return Err(invalid_level(update, reason));
    }

    if update.feature == METADATA_VERSION
        && let Some(current) = MetadataVersion::from_level(current_level)
        && let Some(requested) = MetadataVersion::from_level(level)
        && current.is_lossy_downgrade(requested)
    {
        return Err(invalid_update(format!(
            "Refusing to perform the requested downgrade of {METADATA_VERSION} because it might \
             delete metadata information."
        )));
    }

    Ok(())
}

/// Checks that the requested level is in a node's inclusive `range`. A node without a range supports only level 0.
fn check_node_supports(
    update: &FeatureUpdateKey<'_>,
    role: &str,
    id: i32,
    range: Option<(i16, i16)>,
) -> Result<(), ApiError> {
    let (min, max) = range.unwrap_or((0, 0));
    if (min..=max).contains(&update.max_version_level) {
        return Ok(());
    }

    let reason = format!(
        "{role} {id} only supports versions {min}-{max}. Upgrade it, or unregister it if it is gone."
    );
    Err(invalid_level(update, &reason))
}

fn invalid_level(update: &FeatureUpdateKey<'_>, reason: &str) -> ApiError {
    invalid_update(format!(
        "Invalid update version {} for feature {}. {reason}",
        update.max_version_level, update.feature
    ))
}

fn invalid_update(reason: impl Into<Cow<'static, str>>) -> ApiError {
    ApiError::new(ErrorCode::InvalidUpdateVersion, reason)
}

fn success_result(update: &FeatureUpdateKey<'_>) -> UpdatableFeatureResult<'static> {
    UpdatableFeatureResult {
        feature: Cow::Owned(update.feature.to_string()),
        error_message: Some(Cow::Borrowed("The update succeeded.")),
        ..UpdatableFeatureResult::default()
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
