//! The authenticated user of a request.

use crate::{ConsoleService, UserContext};
use auth::Credentials;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;

/// The extractor for the user of a request, and for the cluster that the request is for.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) service: Arc<ConsoleService>,
    pub(crate) ctx: Arc<UserContext>,
    pub(crate) client_ip: IpAddr,
    /// The verified credentials. `None` for an anonymous user.
    pub(crate) credentials: Option<Credentials>,
}

impl<S: Sync> FromRequestParts<S> for Caller {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Caller, Infallible> {
        let caller: &Caller = parts
            .extensions
            .get()
            .expect("only routes that require authentication have a caller");
        Ok(caller.clone())
    }
}
