//! Finds hanging transactions (KIP-664), without mistaking those that the user may not describe for them.

use client::{Admin, Error, HangingTransaction};
use types::ErrorCode;

/// A transactional ID that is unlikely to match any ACL but a wildcard.
const PROBE_ID: &str = "hanging-transactions-permission-check";

/// Returns the hanging transactions in `partitions` whose last write was before `before_ms` (milliseconds since the
/// Unix epoch).
///
/// # Errors
/// Returns TRANSACTIONAL_ID_AUTHORIZATION_FAILED if a transaction appears to hang, but the user lacks DESCRIBE on all
/// transactional IDs. Also fails if a leader or coordinator does not respond.
pub async fn find_hanging_transactions(
    admin: &Admin,
    partitions: &[(String, i32)],
    before_ms: i64,
) -> Result<Vec<HangingTransaction>, Error> {
    let hanging = admin
        .find_hanging_transactions(partitions, before_ms)
        .await?;

    // Coordinators omit the IDs that the user may not describe, so a healthy transaction would appear to hang.
    if !hanging.is_empty() {
        check_may_describe_all(admin).await?;
    }

    Ok(hanging)
}

/// Fails unless the user has DESCRIBE on the wildcard transactional ID.
async fn check_may_describe_all(admin: &Admin) -> Result<(), Error> {
    let Err(error) = admin.describe_transaction(PROBE_ID).await else {
        return Ok(());
    };

    match error.code() {
        Some(ErrorCode::TransactionalIdNotFound) => Ok(()),
        Some(code @ ErrorCode::TransactionalIdAuthorizationFailed) => Err(Error::Broker {
            context: "finding hanging transactions requires DESCRIBE on all transactional IDs"
                .to_owned(),
            code,
            message: None,
        }),
        _ => Err(error),
    }
}
