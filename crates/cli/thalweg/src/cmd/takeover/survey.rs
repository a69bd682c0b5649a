//! A cluster's nodes with the program that each runs, and its topics as far as a restart of a node concerns them.

use client::{Admin, ConfigEntry, ConfigResource, Error, Fault, QuorumDescription};
use protocol::ApiKey;
use std::collections::BTreeMap;
use std::fmt;

/// Kafka lacks this config.
const OURS: &str = "log.durability";
/// Apache Kafka 4.4 was the first to serve this API.
const NEWEST: ApiKey = ApiKey::StreamsGroupTopologyDescriptionUpdate;
/// `STATIC_BROKER_CONFIG`: set in the node's file.
const OF_THE_FILE: i8 = 4;

/// The program that a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Program {
    Kafka,
    Thalweg,
}

impl Program {
    pub(super) fn other(self) -> Program {
        match self {
            Program::Kafka => Program::Thalweg,
            Program::Thalweg => Program::Kafka,
        }
    }
}

impl fmt::Display for Program {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Program::Kafka => "Apache Kafka",
            Program::Thalweg => "Thalweg",
        })
    }
}

/// A node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) id: i32,
    /// Where it is reached, for people.
    pub(super) address: String,
    /// `None` when it does not answer.
    pub(super) program: Option<Program>,
    /// It is a voter of the metadata quorum.
    pub(super) votes: bool,
    /// It is the active controller.
    pub(super) leads: bool,
    /// It is of a release before 4.4.
    pub(super) is_older: bool,
    /// The configs in its file, without secrets.
    pub(super) set: BTreeMap<String, String>,
}

/// A topic, as far as a restart of one of its nodes is concerned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Topic {
    pub(super) name: String,
    /// Of the partition with the fewest.
    pub(super) replicas: usize,
    /// min.insync.replicas.
    pub(super) in_sync_min: usize,
}

/// The cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Survey {
    pub(super) members: Vec<Member>,
    pub(super) topics: Vec<Topic>,
    pub(super) faults: Vec<Fault>,
    /// Partitions that are being moved.
    pub(super) moves: usize,
}

impl Survey {
    /// Asks every node.
    pub(super) async fn take(admin: &Admin) -> Result<Survey, Error> {
        let quorum = admin.describe_quorum().await?;
        let mut members = Vec::new();
        for (broker, _) in admin.describe_cluster().await?.brokers {
            let configs = admin.describe_configs(&ConfigResource::Broker(Some(broker.id))).await;
            let served = admin.api_versions(broker.id).await;
            let is_older = served.is_ok_and(|apis| apis.iter().all(|api| api.key != NEWEST.code()));
            members.push(Member { is_older, ..member(&quorum, broker.id, broker.address(), configs) });
        }
        for (id, endpoints) in &quorum.controllers {
            if let Some(at) = endpoints.first().filter(|_| members.iter().all(|member| member.id != *id)) {
                let configs = admin.describe_controller_configs(*id, at).await;
                members.push(member(&quorum, *id, format!("{}:{}", at.host, at.port), configs));
            }
        }
        let mut topics = Vec::new();
        for topic in admin.list_topics().await? {
            let configs = admin.describe_configs(&ConfigResource::Topic(topic.name.clone())).await?;
            let in_sync_min = configs.iter().find(|entry| entry.name == "min.insync.replicas");
            let in_sync_min = in_sync_min.and_then(|entry| entry.value.as_deref()?.parse().ok()).unwrap_or(1);
            let replicas = topic.partitions.iter().map(|partition| partition.replicas.len()).min().unwrap_or(0);
            topics.push(Topic { name: topic.name, replicas, in_sync_min });
        }
        let (faults, moves) = (admin.health().await?.faults, admin.reassignments().await?.len());
        Ok(Survey { members, topics, faults, moves })
    }

    /// The node to replace next. The active controller comes last, so that it is elected anew only once.
    pub(super) fn next(&self, wanted: Program) -> Option<&Member> {
        let left = self.members.iter().filter(|member| member.program != Some(wanted));
        left.min_by_key(|member| (member.leads, member.votes, member.id))
    }

    /// Whether a node runs this program.
    pub(super) fn has(&self, node: i32, program: Program) -> bool {
        self.members.iter().any(|member| member.id == node && member.program == Some(program))
    }
}

fn member(quorum: &QuorumDescription, id: i32, address: String, configs: Result<Vec<ConfigEntry>, Error>) -> Member {
    let configs = configs.inspect_err(|error| tracing::debug!(%error, node = id, "node did not respond")).ok();
    let program = configs.as_ref().map(|configs| {
        let is_ours = configs.iter().any(|entry| entry.name == OURS);
        if is_ours { Program::Thalweg } else { Program::Kafka }
    });
    let set = configs.into_iter().flatten().filter_map(|entry| {
        let in_file = entry.synonyms.iter().find(|synonym| synonym.source.0 == OF_THE_FILE)?;
        Some((in_file.name.clone(), in_file.value.clone()?))
    });
    Member {
        id,
        address,
        program,
        votes: quorum.voters.iter().any(|voter| voter.node_id == id),
        leads: quorum.leader_id == id,
        is_older: false,
        set: set.collect(),
    }
}
