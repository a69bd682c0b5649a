//! Creates and deletes SCRAM users, and changes their passwords.

use crate::UserContext;
use crate::caller::Caller;
use crate::query::JsonBody;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use auth::{Mechanism, ScramHash};
use authorizer::AclFilter;
use axum::extract::Path;
use serde_json::{Value, json};
use types::CollectMap;

const ALL_HASHES: [ScramHash; 2] = [ScramHash::Sha256, ScramHash::Sha512];
const PASSWORD_BYTES_MAX: usize = 1024;

pub(crate) async fn create_user(
    Caller { ctx, .. }: Caller,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let name = body["name"]
        .as_str()
        .map(|name| name.strip_prefix("User:").unwrap_or(name));
    let name = name
        .filter(|name| !name.is_empty())
        .ok_or_else(|| HttpError::bad_request("`name` is required"))?;
    if !ctx.admin.scram_hashes(name).await?.is_empty() {
        return Err(HttpError::new(
            409,
            format!("user {name} already exists: change the password instead"),
        ));
    }
    set_password(&ctx, name, &body, &[]).await
}

pub(crate) async fn change_password(
    Caller { ctx, .. }: Caller,
    Path(name): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    set_password(&ctx, &name, &body, &existing_hashes(&ctx, &name).await?).await
}

async fn existing_hashes(ctx: &UserContext, name: &str) -> Result<Vec<ScramHash>, HttpError> {
    let hashes = ctx.admin.scram_hashes(name).await?;
    if hashes.is_empty() {
        Err(HttpError::new(404, format!("user {name} does not exist")))
    } else {
        Ok(hashes)
    }
}

/// Replaces the credentials `previous`. The response includes the password only if it was generated.
async fn set_password(
    ctx: &UserContext,
    name: &str,
    body: &Value,
    previous: &[ScramHash],
) -> HandlerResult {
    let hashes = match &body["mechanism"] {
        Value::Null if previous.is_empty() => ALL_HASHES.to_vec(),
        Value::Null => previous.to_vec(),
        mechanism => {
            let hash = ALL_HASHES
                .into_iter()
                .find(|hash| *mechanism == Mechanism::Scram(*hash).name());
            vec![hash.ok_or_else(|| {
                HttpError::bad_request("`mechanism` must be SCRAM-SHA-256 or SCRAM-SHA-512")
            })?]
        }
    };
    let is_valid = |text: &str| {
        (1..=PASSWORD_BYTES_MAX).contains(&text.len()) && !text.contains(char::is_control)
    };
    let (password, is_generated) = match &body["password"] {
        Value::Null => (network::random_hex(), true),
        Value::String(password) if is_valid(password) => (password.clone(), false),
        _ => {
            return Err(HttpError::bad_request(format!(
                "the password must have 1 to {PASSWORD_BYTES_MAX} bytes and no control characters"
            )));
        }
    };
    ctx.admin
        .replace_scram_password(name, &password, &hashes, previous)
        .await?;
    Ok(ok_json_response(
        &json!({"name": name, "password": is_generated.then_some(password)}),
    ))
}

/// Deletes a user's credentials, and the user's `quotas` and `acls` if those options are true.
pub(crate) async fn delete_user(
    Caller { ctx, .. }: Caller,
    Path(name): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let option = |key: &str| match body[key] {
        Value::Null => Ok(false),
        Value::Bool(is_set) => Ok(is_set),
        _ => Err(HttpError::bad_request(format!(
            "`{key}` must be true or false"
        ))),
    };
    let (with_quotas, with_acls) = (option("quotas")?, option("acls")?);
    let hashes = existing_hashes(&ctx, &name).await?;
    if with_quotas {
        delete_quotas(&ctx, &name).await?;
    }
    for hash in hashes {
        ctx.admin.delete_scram_credential(&name, hash).await?;
    }
    // The ACLs go last, because users who delete themselves need them for the other steps.
    if with_acls {
        let filter = AclFilter {
            principal: Some(format!("User:{name}").into()),
            ..AclFilter::MATCH_ALL
        };
        let failed = |error| {
            HttpError::new(
                503,
                format!("deleted user {name}, but the ACLs remain: {error}"),
            )
        };
        ctx.admin.delete_acls(&filter).await.map_err(failed)?;
    }
    Ok(ok_json_response(&json!({"deleted": name})))
}

async fn delete_quotas(ctx: &UserContext, name: &str) -> Result<(), HttpError> {
    for (entity, values) in ctx.admin.quotas().await? {
        if entity
            .iter()
            .any(|(kind, user)| kind == "user" && user.as_deref() == Some(name))
        {
            ctx.admin
                .alter_quotas(
                    &entity,
                    &values.into_keys().map(|quota| (quota, None)).collect_map(),
                )
                .await?;
        }
    }
    Ok(())
}
