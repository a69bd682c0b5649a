//! Keeps new replicas off a broker that is being drained (KIP-1066). The cordon outlasts the drain, whether that
//! completes or not, because the broker must still be empty when the operator stops it.

use client::{Admin, ConfigResource, Error, ErrorCode};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

const CORDON_CONFIG: &str = "cordoned.log.dirs";
/// The level of `metadata.version` 4.3-IV0. An older Apache Kafka would store the config, and ignore it.
const CORDON_MIN_METADATA_LEVEL: i16 = 30;
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The number of polls for which a broker's metadata may lag behind the config change.
const MAX_POLLS: usize = 600;

/// The outcome of [`cordon_for_drain`] for a broker. It displays as a sentence for the operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cordon {
    /// The broker gets no new replicas.
    Set(i32),
    /// The broker needs no cordon, because it is not registered.
    Unregistered(i32),
    /// The cluster cannot cordon the broker: its `metadata.version` is too old, or Apache Kafka has refused to change
    /// the configs of an offline broker.
    Unsupported(i32),
}

impl fmt::Display for Cordon {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Set(broker) => write!(
                out,
                "broker {broker} is cordoned, so it gets no new replicas; to use it again, run \
                 `thalweg config set --broker {broker} --unset {CORDON_CONFIG}`"
            ),
            Self::Unregistered(broker) => {
                write!(
                    out,
                    "broker {broker} is not registered, so it gets no new replicas"
                )
            }
            Self::Unsupported(broker) => write!(
                out,
                "this cluster cannot cordon broker {broker}, so new topics can use it until you stop it and run \
                 `thalweg cluster unregister {broker}`"
            ),
        }
    }
}

/// Cordons all log directories of `broker`, which may be offline. Plan the drain afterward, so that the plan has every
/// topic that was created before.
///
/// # Errors
/// Fails if a request fails, or if the broker cannot be cordoned and automatic balancing would move replicas back.
pub async fn cordon_for_drain(admin: &Admin, broker: i32) -> Result<Cordon, Error> {
    let brokers = admin.describe_cluster().await?.brokers;
    let Some(&(_, is_fenced)) = brokers.iter().find(|(node, _)| node.id == broker) else {
        return Ok(Cordon::Unregistered(broker));
    };

    if !supports_cordons(admin).await? {
        if !is_fenced && is_balancer_enabled(admin, broker).await? {
            return Err(Error::Invalid(format!(
                "cannot drain broker {broker}, because automatic balancing would move replicas back to it: disable \
                 it, or upgrade metadata.version to 4.3-IV0 or later"
            )));
        }
        return Ok(Cordon::Unsupported(broker));
    }

    let changes = BTreeMap::from([(CORDON_CONFIG.to_owned(), Some("*".to_owned()))]);
    if is_fenced {
        return match admin.alter_offline_broker_configs(broker, &changes).await {
            Ok(()) => Ok(Cordon::Set(broker)),
            Err(error) if error.code() == Some(ErrorCode::InvalidRequest) => {
                Ok(Cordon::Unsupported(broker))
            }
            Err(error) => Err(error),
        };
    }

    admin
        .alter_configs(&ConfigResource::Broker(Some(broker)), &changes)
        .await?;
    wait_until_cordoned(admin, broker).await?;
    Ok(Cordon::Set(broker))
}

async fn supports_cordons(admin: &Admin) -> Result<bool, Error> {
    let features = admin.features().await?;

    Ok(features.iter().any(|feature| {
        feature.name == "metadata.version" && feature.finalized >= Some(CORDON_MIN_METADATA_LEVEL)
    }))
}

async fn is_balancer_enabled(admin: &Admin, broker: i32) -> Result<bool, Error> {
    let configs = admin
        .describe_configs(&ConfigResource::Broker(Some(broker)))
        .await?;

    let Some(entry) = configs
        .into_iter()
        .find(|entry| entry.name == "thalweg.balancer.enable")
    else {
        return Ok(false);
    };
    let value = entry.value.unwrap_or_default();
    Ok(value.trim().eq_ignore_ascii_case("true"))
}

/// Waits until the broker has applied its cordon, and with it the creation of every earlier topic.
async fn wait_until_cordoned(admin: &Admin, broker: i32) -> Result<(), Error> {
    for _ in 0..MAX_POLLS {
        let dirs = admin.describe_log_dirs(broker).await?;
        if dirs
            .iter()
            .all(|dir| dir.is_cordoned || dir.error.is_some())
        {
            return Ok(());
        }

        tokio::time::sleep(POLL_INTERVAL).await;
    }

    Err(Error::Invalid(format!(
        "broker {broker} has not applied {CORDON_CONFIG}: check `thalweg cluster health`, and try again"
    )))
}
