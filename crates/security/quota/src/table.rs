//! The cluster's quotas, and the lookup of the quota that applies to a client.

use std::collections::BTreeMap;

/// A quota type. The names match Kafka's quota configs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum QuotaType {
    /// Bytes produced per second.
    ProducerByteRate,
    /// Bytes fetched per second.
    ConsumerByteRate,
    /// Request handling time, as a percentage of one thread.
    RequestPercentage,
    /// Partitions created or deleted per second.
    ControllerMutationRate,
    /// New connections per second from one IP address.
    ConnectionCreationRate,
}

impl QuotaType {
    /// All quota types.
    pub const ALL: [QuotaType; 5] = [
        QuotaType::ProducerByteRate,
        QuotaType::ConsumerByteRate,
        QuotaType::RequestPercentage,
        QuotaType::ControllerMutationRate,
        QuotaType::ConnectionCreationRate,
    ];

    /// Returns the config name.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            QuotaType::ProducerByteRate => "producer_byte_rate",
            QuotaType::ConsumerByteRate => "consumer_byte_rate",
            QuotaType::RequestPercentage => "request_percentage",
            QuotaType::ControllerMutationRate => "controller_mutation_rate",
            QuotaType::ConnectionCreationRate => "connection_creation_rate",
        }
    }

    /// Returns the quota type for a config name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<QuotaType> {
        QuotaType::ALL
            .into_iter()
            .find(|quota| quota.name() == name)
    }

    /// Returns whether the quota's value must be an integer.
    #[must_use]
    pub const fn is_integer(self) -> bool {
        !matches!(
            self,
            QuotaType::RequestPercentage | QuotaType::ControllerMutationRate
        )
    }
}

/// A quota entity type.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EntityKind {
    /// A username, without the principal type.
    User,
    /// A client id.
    ClientId,
    /// An IP address.
    Ip,
}

impl EntityKind {
    /// All entity types.
    pub const ALL: [EntityKind; 3] = [EntityKind::User, EntityKind::ClientId, EntityKind::Ip];

    /// Returns Kafka's name for the entity type.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            EntityKind::User => "user",
            EntityKind::ClientId => "client-id",
            EntityKind::Ip => "ip",
        }
    }

    /// Returns the entity type with the given name.
    #[must_use]
    pub fn from_name(name: &str) -> Option<EntityKind> {
        EntityKind::ALL.into_iter().find(|kind| kind.name() == name)
    }
}

/// A quota entity. Maps each entity type to a name, or to `None` for the default entity of that type.
pub type Entity = BTreeMap<EntityKind, Option<String>>;

/// The clients that share a quota: those with the same user, client ID, or both.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct QuotaScope {
    /// The user, if the quota is tracked per user.
    pub user: Option<Box<str>>,
    /// The client ID, if the quota is tracked per client ID.
    pub client_id: Option<Box<str>>,
}

/// The quota that applies to a client.
#[derive(Clone, Debug, PartialEq)]
pub struct EffectiveQuota {
    /// The allowed rate per second.
    pub quota: f64,
    /// The clients that share this quota.
    pub scope: QuotaScope,
}

/// How a quota entity names a client's user or client ID.
#[derive(Clone, Copy, PartialEq, Eq)]
enum EntityMatch {
    /// The entity has the client's name.
    Named,
    /// The entity is the default for its type.
    Default,
    /// The entity does not include this type.
    Absent,
}

impl EntityMatch {
    /// The ways in which an entity can match the user and the client ID, from the highest precedence to the lowest.
    const BY_PRECEDENCE: [(Self, Self); 8] = [
        (Self::Named, Self::Named),
        (Self::Named, Self::Default),
        (Self::Named, Self::Absent),
        (Self::Default, Self::Named),
        (Self::Default, Self::Default),
        (Self::Default, Self::Absent),
        (Self::Absent, Self::Named),
        (Self::Absent, Self::Default),
    ];

    /// Adds the part of type `kind` to `entity`, for a client whose name of that type is `name`.
    fn add_to(self, entity: &mut Entity, kind: EntityKind, name: &str) {
        let name = match self {
            EntityMatch::Named => Some(name.to_owned()),
            EntityMatch::Default => None,
            EntityMatch::Absent => return,
        };
        entity.insert(kind, name);
    }

    /// Returns `name` if usage is tracked separately for each name.
    fn scope(self, name: &str) -> Option<Box<str>> {
        (self != EntityMatch::Absent).then(|| name.into())
    }
}

/// All quotas of a cluster.
#[derive(Clone, Debug, Default)]
pub struct QuotaTable(BTreeMap<QuotaType, BTreeMap<Entity, f64>>);

impl QuotaTable {
    /// Sets a quota. Unknown config names are ignored.
    pub fn set(&mut self, entity: &Entity, config: &str, value: f64) {
        if let Some(quota) = QuotaType::from_name(config) {
            self.0
                .entry(quota)
                .or_default()
                .insert(entity.clone(), value);
        }
    }

    /// Removes all quotas of an entity.
    pub fn remove(&mut self, entity: &Entity) {
        self.0.retain(|_, quotas| {
            quotas.remove(entity);
            !quotas.is_empty()
        });
    }

    /// Returns whether any entity has a quota of this type.
    #[must_use]
    pub fn has_quota_type(&self, quota: QuotaType) -> bool {
        self.0.contains_key(&quota)
    }

    /// Returns the quota that applies to a client. Quotas are ranked first by how specifically they match the user, and
    /// then by how specifically they match the client ID.
    #[must_use]
    pub fn client_quota(
        &self,
        quota: QuotaType,
        user: &str,
        client_id: &str,
    ) -> Option<EffectiveQuota> {
        let quotas = self.0.get(&quota)?;

        for (user_match, client_match) in EntityMatch::BY_PRECEDENCE {
            let mut entity = Entity::new();
            user_match.add_to(&mut entity, EntityKind::User, user);
            client_match.add_to(&mut entity, EntityKind::ClientId, client_id);

            if let Some(&quota) = quotas.get(&entity) {
                let scope = QuotaScope {
                    user: user_match.scope(user),
                    client_id: client_match.scope(client_id),
                };
                return Some(EffectiveQuota { quota, scope });
            }
        }

        None
    }

    /// Returns the connection creation rate quota for an IP address.
    #[must_use]
    pub fn ip_quota(&self, ip: &str) -> Option<f64> {
        let all = self.0.get(&QuotaType::ConnectionCreationRate)?;
        let lookup = |name: Option<&str>| {
            all.get(&Entity::from([(EntityKind::Ip, name.map(str::to_owned))]))
                .copied()
        };
        lookup(Some(ip)).or_else(|| lookup(None))
    }
}

#[cfg(test)]
mod tests {
    use super::{Entity, EntityKind, QuotaScope, QuotaTable, QuotaType};

    fn entity(user: Option<&str>, client_id: Option<&str>) -> Entity {
        let part = |kind, name: Option<&str>| {
            name.map(|name| (kind, Some(name.to_owned()).filter(|name| name != "*")))
        };
        part(EntityKind::User, user)
            .into_iter()
            .chain(part(EntityKind::ClientId, client_id))
            .collect()
    }

    /// Kafka's precedence order, from most to least specific.
    const ENTITY_PRECEDENCE: [(Option<&str>, Option<&str>); 8] = [
        (Some("ann"), Some("app")),
        (Some("ann"), Some("*")),
        (Some("ann"), None),
        (Some("*"), Some("app")),
        (Some("*"), Some("*")),
        (Some("*"), None),
        (None, Some("app")),
        (None, Some("*")),
    ];

    #[test]
    fn most_specific_quota_applies() {
        for (first, (user, client_id)) in ENTITY_PRECEDENCE.iter().enumerate() {
            let mut table = QuotaTable::default();
            for (at, (user, client_id)) in ENTITY_PRECEDENCE.iter().enumerate().skip(first) {
                table.set(&entity(*user, *client_id), "producer_byte_rate", at as f64);
            }
            let limit = table
                .client_quota(QuotaType::ProducerByteRate, "ann", "app")
                .expect("a quota should apply");
            assert_eq!(limit.quota, first as f64);
            let shared = QuotaScope {
                user: user.map(|_| "ann".into()),
                client_id: client_id.map(|_| "app".into()),
            };
            assert_eq!(limit.scope, shared, "{user:?} {client_id:?}");
        }
    }

    /// Observed in Kafka 4.4.0: a quota for a specific user takes precedence over a quota for the default user combined
    /// with a specific client ID.
    #[test]
    fn user_quota_takes_precedence_over_default_user_with_client_id() {
        let mut table = QuotaTable::default();
        table.set(&entity(Some("ann"), None), "consumer_byte_rate", 1.0);
        table.set(&entity(Some("*"), Some("app")), "consumer_byte_rate", 2.0);
        let quota = |user| {
            table
                .client_quota(QuotaType::ConsumerByteRate, user, "app")
                .map(|limit| limit.quota)
        };
        assert_eq!((quota("ann"), quota("bob")), (Some(1.0), Some(2.0)));
        assert_eq!(
            table.client_quota(QuotaType::ProducerByteRate, "ann", "app"),
            None
        );
    }

    #[test]
    fn ip_quota_falls_back_to_the_default() {
        let mut table = QuotaTable::default();
        assert_eq!(table.ip_quota("10.0.0.1"), None);
        table.set(
            &Entity::from([(EntityKind::Ip, None)]),
            "connection_creation_rate",
            5.0,
        );
        table.set(
            &Entity::from([(EntityKind::Ip, Some("10.0.0.1".to_owned()))]),
            "connection_creation_rate",
            1.0,
        );
        assert_eq!(
            (table.ip_quota("10.0.0.1"), table.ip_quota("10.0.0.2")),
            (Some(1.0), Some(5.0))
        );
    }
}
