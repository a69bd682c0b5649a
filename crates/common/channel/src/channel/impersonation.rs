//! Connections that a service embedded in a node opens to a broker on behalf of one of the service's users.
//!
//! The connection comes from the node. If the service simply logged in with the user's credentials, host-based ACLs and
//! the audit log would therefore see the node's address instead of the user's. To avoid this, the service:
//!
//! 1. Verifies the user's credentials, by itself or with a separate login.
//! 2. Connects with the node's own identity.
//! 3. Asks the broker to authorize that connection's requests as if they came from the user, at the user's address. See
//!    [`IDENTITY_TAG`].

use super::error::ChannelError;
use super::handle::Channel;
use super::options::{ChannelOptions, ImpersonatedUser};
use protocol::custom_tagged_fields::IDENTITY_TAG;
use protocol::messages::api_versions_request::ApiVersionsRequest;
use protocol::wire::UnknownTags;

impl Channel {
    /// Asks the broker to authorize this connection as `user`.
    pub(super) async fn impersonate(&self, user: &ImpersonatedUser) -> Result<(), ChannelError> {
        match user {
            ImpersonatedUser::Principal { principal, host } => {
                self.send_identity_request(format!("{host} {principal}"))
                    .await?;
            }
            ImpersonatedUser::Login {
                login_address,
                user_credentials,
                host,
            } => {
                // A separate login verifies the user's credentials, and reveals which principal they belong to.
                let options = ChannelOptions {
                    security: user_credentials.clone(),
                    on_behalf_of: None,
                    ..self.shared.options.clone()
                };
                let login = Channel::connect(login_address, options).await?;
                let principal = login.principal().await?;

                self.send_identity_request(format!("{host} {principal}"))
                    .await?;
                // This connection has the node's session, but must not outlast the user's.
                if let Some(end) = *login.shared.session_end.lock() {
                    self.limit_session_end(end);
                }
            }
        }

        Ok(())
    }

    /// Returns the principal that the broker authorizes this connection as, such as `User:alice`.
    ///
    /// # Errors
    /// Returns [`ChannelError::AuthenticationFailed`] if the broker is not a Thalweg broker.
    pub async fn principal(&self) -> Result<String, ChannelError> {
        let identity = self.send_identity_request(String::new()).await?;

        match identity.split_once(' ') {
            Some((_host, principal)) => Ok(principal.to_owned()),
            None => Ok(identity),
        }
    }

    /// Sends `value` in [`IDENTITY_TAG`], and returns the identity that the connection has afterward.
    async fn send_identity_request(&self, value: String) -> Result<String, ChannelError> {
        let options = &self.shared.options;
        let request = ApiVersionsRequest {
            client_software_name: options.software_name.as_str().into(),
            client_software_version: options.software_version.as_str().into(),
            unknown_tags: UnknownTags::single(IDENTITY_TAG, value.into_bytes()),
            ..ApiVersionsRequest::default()
        };

        // Version 3 is the first with tagged fields.
        let version = self.negotiate_version::<ApiVersionsRequest<'_>>(3..=i16::MAX)?;
        let frame = self.send(&request, version).await?;
        let response = frame.decode()?;

        let Some(identity) = response.unknown_tags.get(IDENTITY_TAG) else {
            let reason = "cannot act on behalf of a user: this requires a Thalweg broker, \
                          and CLUSTER_ACTION for the node's principal";
            return Err(ChannelError::AuthenticationFailed {
                address: self.address(),
                reason: reason.into(),
            });
        };
        Ok(String::from_utf8_lossy(identity).into_owned())
    }
}
