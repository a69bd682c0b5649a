//! Controller registrations (KIP-919): each controller's endpoints and supported feature levels. They are stored in the
//! log from `metadata.version` 3.7-IV0 on.

use crate::{Controller, ControllerResult, VersionedRecord};
use metadata::MetadataVersion;
use protocol::messages::controller_registration_request::ControllerRegistrationRequest;
use protocol::messages::controller_registration_response::ControllerRegistrationResponse;
use protocol::messages::register_controller_record::{
    ControllerEndpoint, ControllerFeature, RegisterControllerRecord,
};
use protocol::messages::unregister_controller_record::UnregisterControllerRecord;
use protocol::messages::unregister_controller_request::UnregisterControllerRequest;
use protocol::messages::unregister_controller_response::UnregisterControllerResponse;
use std::borrow::Cow;
use types::{ApiError, ErrorCode, NodeId};

impl Controller {
    /// Handles ControllerRegistration. Stores the registration in memory. If the `metadata.version` supports controller
    /// registration, also returns a record for each stored registration that is not in the log yet.
    pub fn register_controller(
        &mut self,
        request: &ControllerRegistrationRequest<'_>,
    ) -> ControllerResult<ControllerRegistrationResponse<'static>> {
        self.controllers
            .insert(NodeId(request.controller_id), registration_record(request));

        let records = self.missing_registration_records(self.metadata_version());
        ControllerResult {
            records,
            response: ControllerRegistrationResponse::default(),
        }
    }

    /// Handles UnregisterController, which permanently removes a controller.
    ///
    /// # Errors
    ///
    /// Returns CONTROLLER_ID_NOT_REGISTERED, or UNSUPPORTED_VERSION before `metadata.version` 4.4-IV2.
    pub fn unregister_controller(
        &mut self,
        request: &UnregisterControllerRequest,
    ) -> Result<ControllerResult<UnregisterControllerResponse<'static>>, ApiError> {
        let node = NodeId(request.controller_id);
        if !self.metadata_version().can_unregister_controllers() {
            let reason = "unregistering a controller requires metadata.version 4.4-IV2 or later: \
                          upgrade it first";
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, reason));
        }
        if self.image.controller(node).is_none() {
            let reason = format!("Controller ID {node} is not currently registered");
            return Err(ApiError::new(ErrorCode::ControllerIdNotRegistered, reason));
        }

        // Otherwise `missing_registration_records` would write the registration to the log again.
        self.controllers.remove(&node);
        let record = UnregisterControllerRecord {
            controller_id: node.0,
            ..UnregisterControllerRecord::default()
        };
        Ok(ControllerResult {
            records: vec![(record.into(), 0)],
            response: UnregisterControllerResponse::default(),
        })
    }

    /// Returns the controller registration records that are not in the log yet. Returns none if the given
    /// `metadata.version` does not support controller registration.
    pub(crate) fn missing_registration_records(
        &self,
        version: MetadataVersion,
    ) -> Vec<VersionedRecord> {
        if !version.has_controller_registration() {
            return Vec::new();
        }

        let mut records = Vec::new();
        for (node, registration) in &self.controllers {
            if self.image.controller(*node) != Some(registration) {
                records.push((registration.clone().into(), 0));
            }
        }
        records
    }
}

fn registration_record(
    request: &ControllerRegistrationRequest<'_>,
) -> RegisterControllerRecord<'static> {
    let end_points = request.listeners.iter().map(|listener| ControllerEndpoint {
        name: Cow::Owned(listener.name.to_string()),
        host: Cow::Owned(listener.host.to_string()),
        port: listener.port,
        security_protocol: listener.security_protocol,
        ..ControllerEndpoint::default()
    });
    let features = request.features.iter().map(|feature| ControllerFeature {
        name: Cow::Owned(feature.name.to_string()),
        min_supported_version: feature.min_supported_version,
        max_supported_version: feature.max_supported_version,
        ..ControllerFeature::default()
    });

    RegisterControllerRecord {
        controller_id: request.controller_id,
        incarnation_id: request.incarnation_id,
        zk_migration_ready: request.zk_migration_ready,
        end_points: end_points.collect(),
        features: features.collect(),
        ..RegisterControllerRecord::default()
    }
}
