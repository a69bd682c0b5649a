//! Delegation tokens (KIP-48): a login that a user makes for somebody else, for a time.

use super::Admin;
use crate::error::Error;
use protocol::messages::create_delegation_token_request::{CreatableRenewers, CreateDelegationTokenRequest};
use protocol::messages::describe_delegation_token_request::{
    DescribeDelegationTokenOwner, DescribeDelegationTokenRequest,
};
use protocol::messages::expire_delegation_token_request::ExpireDelegationTokenRequest;
use protocol::messages::renew_delegation_token_request::RenewDelegationTokenRequest;
use std::borrow::Cow;
use std::fmt;

/// Tokens are for users; no other kind of principal can have one.
const USER: &str = "User";

/// A delegation token. Times are in milliseconds since 1970.
#[derive(Clone)]
pub struct DelegationToken {
    /// Its public half, the name by which it logs in.
    pub id: String,
    /// Its secret half: who has it may log in, renew the token and end it.
    pub hmac: Vec<u8>,
    /// The user that it logs in as.
    pub owner: String,
    /// The user that has asked for it; empty where the broker does not tell.
    pub requester: String,
    /// The users that may renew it, beside its owner.
    pub renewers: Vec<String>,
    /// When it was made.
    pub issued_ms: i64,
    /// Until when it is good, unless it is renewed.
    pub expires_ms: i64,
    /// Until when it can be renewed.
    pub ends_ms: i64,
}

impl fmt::Debug for DelegationToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DelegationToken").field("id", &self.id).field("owner", &self.owner).finish_non_exhaustive()
    }
}

impl Admin {
    /// Makes a token, for this client's own user or for another one. `lifetime_ms` of `None` is the broker's default.
    ///
    /// # Errors
    /// When the broker refuses: this client has logged in by a token itself or not at all, or may not do it.
    pub async fn create_token(
        &self,
        owner: Option<&str>,
        renewers: &[String],
        lifetime_ms: Option<i64>,
    ) -> Result<DelegationToken, Error> {
        let renewer = |name: &String| CreatableRenewers {
            principal_type: USER.into(),
            principal_name: Cow::Owned(name.clone()),
            ..CreatableRenewers::default()
        };
        let request = CreateDelegationTokenRequest {
            owner_principal_type: owner.map(|_| USER.into()),
            owner_principal_name: owner.map(Cow::Borrowed),
            renewers: renewers.iter().map(renewer).collect(),
            max_lifetime_ms: lifetime_ms.unwrap_or(-1),
            ..CreateDelegationTokenRequest::default()
        };
        // Not tried again: a lost answer may belong to a token that was made.
        let frame = self.client.send(&self.client.any_channel().await?, &request).await?;
        let made = frame.decode()?;
        Error::check("cannot create a delegation token", made.error_code, None)?;
        Ok(DelegationToken {
            id: made.token_id.into_owned(),
            hmac: made.hmac.into_owned(),
            owner: made.principal_name.into_owned(),
            requester: made.token_requester_principal_name.into_owned(),
            renewers: renewers.to_vec(),
            issued_ms: made.issue_timestamp_ms,
            expires_ms: made.expiry_timestamp_ms,
            ends_ms: made.max_timestamp_ms,
        })
    }

    /// The tokens that this client may see: all, or those of some owners.
    ///
    /// # Errors
    /// When the broker refuses.
    pub async fn tokens(&self, owners: Option<&[String]>) -> Result<Vec<DelegationToken>, Error> {
        let owner = |name: &String| DescribeDelegationTokenOwner {
            principal_type: USER.into(),
            principal_name: Cow::Owned(name.clone()),
            ..DescribeDelegationTokenOwner::default()
        };
        let request = DescribeDelegationTokenRequest {
            owners: owners.map(|owners| owners.iter().map(owner).collect()),
            ..DescribeDelegationTokenRequest::default()
        };
        let what = "cannot describe delegation tokens";
        let attempt = async || {
            let frame = self.client.send(&self.client.any_channel().await?, &request).await?;
            let response = frame.decode()?;
            Error::check(what, response.error_code, None)?;
            let tokens = response.tokens.into_iter().map(|token| DelegationToken {
                id: token.token_id.into_owned(),
                hmac: token.hmac.into_owned(),
                owner: token.principal_name.into_owned(),
                requester: token.token_requester_principal_name.into_owned(),
                renewers: token.renewers.into_iter().map(|renewer| renewer.principal_name.into_owned()).collect(),
                issued_ms: token.issue_timestamp,
                expires_ms: token.expiry_timestamp,
                ends_ms: token.max_timestamp,
            });
            Ok(tokens.collect())
        };
        self.client.with_retries(what, attempt).await
    }

    /// Lets a token be good for so long from now on, or for the broker's default time, and says until when it is.
    ///
    /// # Errors
    /// When the broker refuses: only its owner and its renewers may.
    pub async fn renew_token(&self, hmac: &[u8], period_ms: Option<i64>) -> Result<i64, Error> {
        let request = RenewDelegationTokenRequest {
            hmac: hmac.into(),
            renew_period_ms: period_ms.unwrap_or(-1),
            ..RenewDelegationTokenRequest::default()
        };
        let what = "cannot renew the delegation token";
        let attempt = async || {
            let frame = self.client.send(&self.client.any_channel().await?, &request).await?;
            let response = frame.decode()?;
            Error::check(what, response.error_code, None).map(|()| response.expiry_timestamp_ms)
        };
        self.client.with_retries(what, attempt).await
    }

    /// Ends a token at once.
    ///
    /// # Errors
    /// As [`Admin::renew_token`].
    pub async fn end_token(&self, hmac: &[u8]) -> Result<(), Error> {
        let request = ExpireDelegationTokenRequest {
            hmac: hmac.into(),
            expiry_time_period_ms: -1,
            ..ExpireDelegationTokenRequest::default()
        };
        let what = "cannot expire the delegation token";
        let attempt = async || {
            let frame = self.client.send(&self.client.any_channel().await?, &request).await?;
            Error::check(what, frame.decode()?.error_code, None)
        };
        self.client.with_retries(what, attempt).await
    }
}
