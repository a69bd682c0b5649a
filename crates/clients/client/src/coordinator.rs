//! Coordinator lookup for groups and transactional IDs.

use crate::client::Client;
use crate::error::Error;
use protocol::messages::find_coordinator_request::FindCoordinatorRequest;
use std::borrow::Cow;

/// First FindCoordinator version that takes a list of keys (KIP-699).
const BATCHED_KEYS_MIN_VERSION: i16 = 4;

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
        let (key_type, label) = match coordinator_kind {
            CoordinatorKind::Group => (0, "group"),
            CoordinatorKind::Transactions => (1, "transactional id"),
        };
        let channel = self.any_channel().await?;
        // FindCoordinator version 0 can look up only group coordinators, so a transaction coordinator lookup needs at
        // least version 1.
        let version = channel
            .negotiate_version::<FindCoordinatorRequest<'_>>(i16::from(key_type)..=i16::MAX)?;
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
        let (code, message, node) = match response.coordinators.first() {
            Some(found) => (
                found.error_code,
                found.error_message.as_deref(),
                found.node_id,
            ),
            None => (
                response.error_code,
                response.error_message.as_deref(),
                response.node_id,
            ),
        };
        Error::check_error_code(
            format!("cannot find the coordinator of {label} {key}"),
            code,
            message,
        )?;
        if !self.metadata().brokers.contains_key(&node) {
            self.refresh_metadata(Some(&[]), false).await?;
        }
        Ok(node)
    }
}
