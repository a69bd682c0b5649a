//! Schema endpoints: subjects, versions, diffs, compatibility and changes.
//!
//! As in the schema registry, the service's own client reads and writes the `_schemas` topic, and each request is first
//! authorized for the user. Both use the registry's rules: a request is translated to the equivalent call of the
//! registry's REST API, whose permissions are checked and audited.

mod changes;
mod views;

use crate::caller::Caller;
use crate::response::HttpError;
use crate::{ConsoleService, UserContext};
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use schema_formats::registry::RegistryState;
use schema_formats::rest::{self, RequiredPermission, percent_encode};
use serde_json::Value;
use std::net::IpAddr;
use std::sync::Arc;
pub(crate) use views::{RecordSchema, describe_record_schema};

/// The extractor for one user's request, and the schemas against which it is authorized and answered.
pub(crate) struct SchemaRequest {
    service: Arc<ConsoleService>,
    ctx: Arc<UserContext>,
    client_ip: IpAddr,
    state: RegistryState,
    has_foreign_writer: bool,
}

impl<S: Sync> FromRequestParts<S> for SchemaRequest {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<SchemaRequest, HttpError> {
        let Ok(caller) = Caller::from_request_parts(parts, state).await;
        let snapshot = caller.service.read_schemas().await?;

        Ok(SchemaRequest {
            service: caller.service,
            ctx: caller.ctx,
            client_ip: caller.client_ip,
            state: snapshot.state,
            has_foreign_writer: snapshot.has_foreign_writer,
        })
    }
}

/// A call of the schema registry's REST API.
struct RestCall {
    method: &'static str,
    path: String,
    query: &'static str,
    body: String,
}

impl RestCall {
    fn new(method: &'static str, segments: &[&str], body: &Value) -> RestCall {
        let mut path = String::new();
        for segment in segments {
            path.push('/');
            path.push_str(&percent_encode(segment));
        }

        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        RestCall {
            method,
            path,
            query: "",
            body,
        }
    }

    fn request(&self) -> rest::Request<'_> {
        let RestCall {
            method,
            path,
            query,
            body,
        } = self;
        rest::Request {
            method,
            path,
            query,
            body: body.as_bytes(),
            ..rest::Request::default()
        }
    }
}

impl SchemaRequest {
    /// Checks and audits the permissions that the registry requires for `call`.
    async fn authorize(&self, call: &RestCall) -> Result<(), HttpError> {
        let mut needed = RequiredPermission::for_path(&self.state, &call.request());
        needed.extend(RequiredPermission::for_body(&self.state, &call.request()));
        Ok(self
            .ctx
            .user
            .check_permissions(self.client_ip, &needed)
            .await?)
    }

    /// Returns whether the registry would let the user call this path. Nothing is audited.
    async fn is_allowed(&self, method: &'static str, segments: &[&str]) -> Result<bool, HttpError> {
        let call = RestCall::new(method, segments, &Value::Null);
        has_permissions(
            &self.ctx,
            &RequiredPermission::for_path(&self.state, &call.request()),
        )
        .await
    }
}

async fn has_permissions(
    ctx: &UserContext,
    needed: &[RequiredPermission],
) -> Result<bool, HttpError> {
    for permission in needed {
        if !ctx.user.has_permission(permission).await? {
            return Ok(false);
        }
    }
    Ok(true)
}
