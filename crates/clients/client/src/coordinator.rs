//! Coordinator lookup for groups and transactional IDs.

use crate::client::Client;
use crate::error::Error;
use protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use std::borrow::Cow;

/// First FindCoordinator version that takes a list of keys (KIP-699).
const BATCHED_KEYS_MIN_VERSION: i16 = 4;
/// The values of FindCoordinator's `key_type`.
const GROUP_KEY_TYPE: i8 = 0;
const TRANSACTION_KEY_TYPE: i8 = 1;

/// The coordinator type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CoordinatorKind {
    Group,
    Transactions,
}

impl Client {
    /// Returns the node ID of the coordinator for `key`. The result is not cached.
    ///
    /// # Errors
    ///
    /// Returns COORDINATOR_NOT_AVAILABLE while there is no coordinator. Also fails on authorization and connection
    /// errors.
    pub(crate) async fn find_coordinator(
        &self,
        coordinator_kind: CoordinatorKind,
        key: &str,
    ) -> Result<i32, Error> {
        // FindCoordinator version 0 can look up only group coordinators.
        let (key_type, min_version, label) = match coordinator_kind {
            CoordinatorKind::Group => (GROUP_KEY_TYPE, 0, "group"),
            CoordinatorKind::Transactions => (TRANSACTION_KEY_TYPE, 1, "transactional id"),
        };

        let channel = self.any_channel().await?;
        let version =
            channel.negotiate_version::<FindCoordinatorRequest<'_>>(min_version..=i16::MAX)?;

        let mut request = FindCoordinatorRequest {
            key_type,
            ..FindCoordinatorRequest::default()
        };
        if version >= BATCHED_KEYS_MIN_VERSION {
            request.coordinator_keys.push(Cow::Borrowed(key));
        } else {
            request.key = Cow::Borrowed(key);
        }

        let frame = channel.send(&request, version).await?;
        let response = frame.decode()?;

        // Only a response to a batched request has a list of coordinators.
        let context = format!("cannot find the coordinator of {label} {key}");
        let node = if let Some(coordinator) = response.coordinators.first() {
            let message = coordinator.error_message.as_deref();
            Error::check_error_code(context, coordinator.error_code, message)?;
            coordinator.node_id
        } else {
            let message = response.error_message.as_deref();
            Error::check_error_code(context, response.error_code, message)?;
            response.node_id
        };

        // Callers connect by node ID, so the cached metadata must have the coordinator's address.
        if !self.metadata().brokers.contains_key(&node) {
            self.refresh_brokers().await?;
        }
        Ok(node)
    }
}
