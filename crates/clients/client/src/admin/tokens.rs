//! Delegation tokens (KIP-48): time-limited credentials that a user can hand to other clients.

use super::Admin;
use crate::error::Error;
use protocol::messages::create_delegation_token_request::{
    CreatableRenewers, CreateDelegationTokenRequest,
};
use protocol::messages::describe_delegation_token_request::{
    DescribeDelegationTokenOwner, DescribeDelegationTokenRequest,
};
use protocol::messages::describe_delegation_token_response::DescribedDelegationToken;
use protocol::messages::expire_delegation_token_request::ExpireDelegationTokenRequest;
use protocol::messages::renew_delegation_token_request::RenewDelegationTokenRequest;
use std::borrow::Cow;
use std::fmt;

/// The only principal type that can own a token.
const USER_PRINCIPAL_TYPE: &str = "User";
/// The lifetime or renewal period that selects the broker's default.
const BROKER_DEFAULT_MS: i64 = -1;
/// The expiry period that expires a token immediately.
const EXPIRE_NOW_MS: i64 = -1;

/// A delegation token. Times are in milliseconds since the Unix epoch.
#[derive(Clone)]
pub struct DelegationToken {
    /// The public token ID, used as the SASL user name.
    pub id: String,
    /// The token's secret, which is needed to authenticate with, renew or expire the token.
    pub hmac: Vec<u8>,
    /// The user that the token authenticates as.
    pub owner: String,
    /// The user that requested the token. Empty if the broker does not report it.
    pub requester: String,
    /// The users besides the owner that may renew the token.
    pub renewers: Vec<String>,
    /// The time the token was issued.
    pub issue_timestamp_ms: i64,
    /// The time the token expires unless renewed.
    pub expiry_timestamp_ms: i64,
    /// The end of the token's maximum lifetime.
    pub max_timestamp_ms: i64,
}

impl fmt::Debug for DelegationToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DelegationToken")
            .field("id", &self.id)
            .field("owner", &self.owner)
            .finish_non_exhaustive()
    }
}

impl Admin {
    /// Creates a token for `owner`, or for this client's user if `None`. If `lifetime_ms` is `None`, the broker's
    /// default applies.
    ///
    /// # Errors
    /// Fails if this client is unauthenticated, authenticated with a token, or not authorized.
    pub async fn create_token(
        &self,
        owner: Option<&str>,
        renewers: &[String],
        lifetime_ms: Option<i64>,
    ) -> Result<DelegationToken, Error> {
        let renewer = |name: &String| CreatableRenewers {
            principal_type: USER_PRINCIPAL_TYPE.into(),
            principal_name: Cow::Owned(name.clone()),
            ..CreatableRenewers::default()
        };
        let request = CreateDelegationTokenRequest {
            owner_principal_type: owner.map(|_| USER_PRINCIPAL_TYPE.into()),
            owner_principal_name: owner.map(Cow::Borrowed),
            renewers: renewers.iter().map(renewer).collect(),
            max_lifetime_ms: lifetime_ms.unwrap_or(BROKER_DEFAULT_MS),
            ..CreateDelegationTokenRequest::default()
        };

        // Do not retry this request. If only the response was lost, a retry would create a second token.
        let frame = self
            .client
            .send(&self.client.any_channel().await?, &request)
            .await?;
        let response = frame.decode()?;
        Error::check_error_code(
            "cannot create a delegation token",
            response.error_code,
            None,
        )?;

        Ok(DelegationToken {
            id: response.token_id.into_owned(),
            hmac: response.hmac.into_owned(),
            owner: response.principal_name.into_owned(),
            requester: response.token_requester_principal_name.into_owned(),
            renewers: renewers.to_vec(),
            issue_timestamp_ms: response.issue_timestamp_ms,
            expiry_timestamp_ms: response.expiry_timestamp_ms,
            max_timestamp_ms: response.max_timestamp_ms,
        })
    }

    /// Lists the tokens that this client may describe, optionally only those of `owners`.
    ///
    /// # Errors
    /// Fails if the broker rejects the request.
    pub async fn tokens(&self, owners: Option<&[String]>) -> Result<Vec<DelegationToken>, Error> {
        let owner = |name: &String| DescribeDelegationTokenOwner {
            principal_type: USER_PRINCIPAL_TYPE.into(),
            principal_name: Cow::Owned(name.clone()),
            ..DescribeDelegationTokenOwner::default()
        };
        let request = DescribeDelegationTokenRequest {
            owners: owners.map(|owners| owners.iter().map(owner).collect()),
            ..DescribeDelegationTokenRequest::default()
        };

        let context = "cannot describe delegation tokens";
        let attempt = async || {
            let frame = self
                .client
                .send(&self.client.any_channel().await?, &request)
                .await?;
            let response = frame.decode()?;
            Error::check_error_code(context, response.error_code, None)?;

            Ok(response.tokens.into_iter().map(described_token).collect())
        };

        self.client.with_retries(context, attempt).await
    }

    /// Renews a token for `period_ms` from now, or for the broker's default period. Returns the new expiry time.
    ///
    /// # Errors
    /// Fails if the broker rejects the request. Only the owner and the renewers may renew a token.
    pub async fn renew_token(&self, hmac: &[u8], period_ms: Option<i64>) -> Result<i64, Error> {
        let request = RenewDelegationTokenRequest {
            hmac: hmac.into(),
            renew_period_ms: period_ms.unwrap_or(BROKER_DEFAULT_MS),
            ..RenewDelegationTokenRequest::default()
        };

        let context = "cannot renew the delegation token";
        let attempt = async || {
            let frame = self
                .client
                .send(&self.client.any_channel().await?, &request)
                .await?;
            let response = frame.decode()?;

            Error::check_error_code(context, response.error_code, None)?;
            Ok(response.expiry_timestamp_ms)
        };

        self.client.with_retries(context, attempt).await
    }

    /// Expires a token immediately.
    ///
    /// # Errors
    /// Fails in the same cases as [`Admin::renew_token`].
    pub async fn end_token(&self, hmac: &[u8]) -> Result<(), Error> {
        let request = ExpireDelegationTokenRequest {
            hmac: hmac.into(),
            expiry_time_period_ms: EXPIRE_NOW_MS,
            ..ExpireDelegationTokenRequest::default()
        };

        let context = "cannot expire the delegation token";
        let attempt = async || {
            let frame = self
                .client
                .send(&self.client.any_channel().await?, &request)
                .await?;
            Error::check_error_code(context, frame.decode()?.error_code, None)
        };
        self.client.with_retries(context, attempt).await
    }
}

fn described_token(token: DescribedDelegationToken<'_>) -> DelegationToken {
    let renewers = token.renewers.into_iter();

    DelegationToken {
        id: token.token_id.into_owned(),
        hmac: token.hmac.into_owned(),
        owner: token.principal_name.into_owned(),
        requester: token.token_requester_principal_name.into_owned(),
        renewers: renewers
            .map(|renewer| renewer.principal_name.into_owned())
            .collect(),
        issue_timestamp_ms: token.issue_timestamp,
        expiry_timestamp_ms: token.expiry_timestamp,
        max_timestamp_ms: token.max_timestamp,
    }
}
