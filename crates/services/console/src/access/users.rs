//! Creates and deletes SCRAM users, and changes their passwords.

use crate::UserContext;
use crate::caller::Caller;
use crate::json_fields::optional_flag;
use crate::query::JsonBody;
use crate::response::{HandlerResult, HttpError, ok_json_response};
use auth::{Mechanism, ScramHash};
use authorizer::AclFilter;
use axum::extract::Path;
use serde::Serialize;
use serde_json::Value;
use types::CollectMap;

const ALL_HASHES: [ScramHash; 2] = [ScramHash::Sha256, ScramHash::Sha512];
const PASSWORD_BYTES_MAX: usize = 1024;

#[derive(Serialize)]
struct PasswordSet<'a> {
    name: &'a str,
    /// The password, if it was generated.
    password: Option<String>,
    /// The reason that the user's logins may not have been revoked.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<String>,
}

#[derive(Serialize)]
struct UserDeleted {
    deleted: String,
}

pub(crate) async fn create_user(
    Caller { ctx, .. }: Caller,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let name = body["name"].as_str().unwrap_or_default();
    let name = name.strip_prefix("User:").unwrap_or(name);
    if name.is_empty() {
        return Err(HttpError::bad_request("`name` is required"));
    }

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
    let previous = existing_hashes(&ctx, &name).await?;
    set_password(&ctx, &name, &body, &previous).await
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
    // Without `mechanism`, a new user gets all mechanisms, and an existing user keeps the current ones.
    let hashes = match &body["mechanism"] {
        Value::Null if previous.is_empty() => ALL_HASHES.to_vec(),
        Value::Null => previous.to_vec(),
        mechanism => vec![parse_mechanism(mechanism)?],
    };

    let is_generated = body["password"].is_null();
    let password = if is_generated {
        network::random_hex()
    } else {
        parse_password(&body["password"])?
    };

    let revokes_logins = optional_flag(body, "revoke")?;

    ctx.admin
        .replace_scram_password(name, &password, &hashes, previous)
        .await?;

    let mut warning = None;
    if revokes_logins
        && let Err(error) = ctx
            .admin
            .revoke_scram_logins(name, hashes[0], &password)
            .await
    {
        // Without the generated password, users who have changed their own could not log in to try again.
        let is_own_user = ctx.user.to_string() == format!("User:{name}");
        if !(is_generated && is_own_user) {
            return Err(error.into());
        }
        warning = Some(error.to_string());
    }

    Ok(ok_json_response(&PasswordSet {
        name,
        password: is_generated.then_some(password),
        warning,
    }))
}

fn parse_mechanism(mechanism: &Value) -> Result<ScramHash, HttpError> {
    let hash = ALL_HASHES
        .into_iter()
        .find(|hash| *mechanism == Mechanism::Scram(*hash).name());
    hash.ok_or_else(|| HttpError::bad_request("`mechanism` must be SCRAM-SHA-256 or SCRAM-SHA-512"))
}

fn parse_password(password: &Value) -> Result<String, HttpError> {
    let password = password.as_str().unwrap_or_default();
    let has_valid_length = (1..=PASSWORD_BYTES_MAX).contains(&password.len());
    if !has_valid_length || password.contains(char::is_control) {
        return Err(HttpError::bad_request(format!(
            "the password must have 1 to {PASSWORD_BYTES_MAX} bytes and no control characters"
        )));
    }

    Ok(password.to_owned())
}

/// Deletes a user's credentials, and the user's `quotas` and `acls` if those options are true.
pub(crate) async fn delete_user(
    Caller { ctx, .. }: Caller,
    Path(name): Path<String>,
    JsonBody(body): JsonBody,
) -> HandlerResult {
    let with_quotas = optional_flag(&body, "quotas")?;
    let with_acls = optional_flag(&body, "acls")?;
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

    Ok(ok_json_response(&UserDeleted { deleted: name }))
}

async fn delete_quotas(ctx: &UserContext, name: &str) -> Result<(), HttpError> {
    for (entity, values) in ctx.admin.quotas().await? {
        let names_user = entity
            .iter()
            .any(|(kind, user)| kind == "user" && user.as_deref() == Some(name));
        if names_user {
            let removals = values.into_keys().map(|quota| (quota, None)).collect_map();
            ctx.admin.alter_quotas(&entity, &removals).await?;
        }
    }

    Ok(())
}
