//! Decides whether a query's dead-letter records contain the original records, or only their positions.
//!
//! With ACLs, a user may be allowed to read the dead-letter topic but not the sources. Only the brokers know whether they
//! have ACLs: neither the server's configuration nor the security of its connection shows that.

use authorizer::AclFilter;
use client::{Admin, Client};
use std::time::Duration;
use types::ErrorCode;

/// How often a running query asks again, because it can outlive the restart that gives the brokers an authorizer.
const RECHECK_INTERVAL: Duration = Duration::from_secs(60);

/// What the brokers have said about ACLs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Acls {
    Disabled,
    Enabled,
    Unknown,
}

/// The decision for one run of a query.
pub(crate) struct DeadLetterCopies {
    is_enabled: bool,
    /// `None` if the decision is final.
    admin: Option<Admin>,
}

impl DeadLetterCopies {
    /// Follows `setting`. Without one, enables copies only if the brokers confirm that they have no authorizer.
    pub(crate) async fn decide(setting: Option<bool>, client: &Client) -> DeadLetterCopies {
        if let Some(is_enabled) = setting {
            return DeadLetterCopies {
                is_enabled,
                admin: None,
            };
        }

        let admin = Admin::new(client.clone());
        let acls = ask(&admin).await;
        DeadLetterCopies {
            is_enabled: acls == Acls::Disabled,
            admin: (acls != Acls::Enabled).then_some(admin),
        }
    }

    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Returns when the brokers contradict the decision. The query must then start again.
    pub(crate) async fn wait_until_outdated(&self) {
        while let Some(admin) = &self.admin {
            tokio::time::sleep(RECHECK_INTERVAL).await;

            match (ask(admin).await, self.is_enabled) {
                (Acls::Enabled, true) | (Acls::Disabled, false) => return,
                (Acls::Enabled, false) => break,
                (Acls::Disabled, true) | (Acls::Unknown, _) => {}
            }
        }
        std::future::pending().await
    }
}

async fn ask(admin: &Admin) -> Acls {
    // Only the error code matters, so ask for a principal that has no ACLs.
    let filter = AclFilter {
        principal: Some("User:".into()),
        ..AclFilter::MATCH_ALL
    };

    match Box::pin(admin.acls(&filter))
        .await
        .map_err(|error| error.code())
    {
        Err(Some(ErrorCode::SecurityDisabled)) => Acls::Disabled,
        Ok(_) | Err(Some(ErrorCode::ClusterAuthorizationFailed)) => Acls::Enabled,
        Err(_) => Acls::Unknown,
    }
}
