//! Finds out whether a query must protect the records in its own topics.
//!
//! With ACLs, a user may be allowed to read those topics but not the sources. Outside a node, only the brokers know
//! whether they have ACLs: neither the server's configuration nor the security of its connection shows that.

use authorizer::AclFilter;
use client::{Admin, Client, NewTopic};
use config::DERIVED_FROM_CONFIG;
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

/// The assumption about the brokers' ACLs for one run of a query.
pub(crate) struct BrokerAcls {
    admin: Admin,
    at_start: Acls,
}

impl BrokerAcls {
    /// Returns the assumption of a node that has an authorizer itself.
    pub(crate) fn enabled(client: &Client) -> BrokerAcls {
        BrokerAcls {
            admin: Admin::new(client.clone()),
            at_start: Acls::Enabled,
        }
    }

    pub(crate) async fn ask(client: &Client) -> BrokerAcls {
        let admin = Admin::new(client.clone());
        let at_start = ask(&admin).await;
        BrokerAcls { admin, at_start }
    }

    /// Returns true unless the brokers have confirmed that they have no authorizer.
    pub(crate) fn may_be_enabled(&self) -> bool {
        self.at_start != Acls::Disabled
    }

    /// Returns false if the cluster rejects the config that protects derived topics, as Apache Kafka does.
    pub(crate) async fn can_protect_topics_of(&self, application: &str) -> bool {
        let topic = NewTopic {
            name: format!("{application}-probe"),
            partitions: Some(1),
            configs: [(DERIVED_FROM_CONFIG.to_owned(), application.to_owned())].into(),
            ..NewTopic::default()
        };

        let validate_only = true;
        let result = Box::pin(self.admin.create_topic(&topic, validate_only)).await;
        !result.is_err_and(|error| error.code() == Some(ErrorCode::InvalidConfig))
    }

    /// Returns when the brokers contradict the assumption. The query must then start again.
    pub(crate) async fn wait_until_outdated(&self) {
        let mut latest = self.at_start;

        while latest != Acls::Enabled {
            tokio::time::sleep(RECHECK_INTERVAL).await;
            latest = ask(&self.admin).await;

            match (latest, self.may_be_enabled()) {
                (Acls::Enabled, false) | (Acls::Disabled, true) => return,
                (Acls::Enabled, true) | (Acls::Disabled, false) | (Acls::Unknown, _) => {}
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
