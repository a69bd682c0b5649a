//! Tests every supported API under every kind of ACL, and compares the responses with those of Apache Kafka 4.4.0
//! (attack S38 in `docs/internals/attacks.md`).
//!
//! `authorization/kafka-4.4.0.tsv` was recorded from four fresh nodes with StandardAuthorizer and metadata.version
//! 4.4-IV2. It has one or two versions of each request under every ACL that affects the result.
//! `authorization/every-version.tsv` was recorded from another node. It has every version of each request, sent with no
//! ACLs, with a wrong ACL, with the required ACLs (by name, by prefix and by wildcard), and with deny ACLs.
//!
//! Each line of these files gives the response to a request under each listed set of ACLs. There are four variants of
//! each topic, group and transactional ID:
//!
//! - `own` exists, and the client is authorized for it.
//! - `own.missing` does not exist, and the client is authorized for it.
//! - `other` exists, and the client is not authorized for it.
//! - `other.missing` does not exist, and the client is not authorized for it.
//!
//! The client and the admin are both anonymous. Their ACLs distinguish them by source address.

mod requests;
mod response_notation;
mod share_groups;
pub(crate) mod streams;

use crate::connection::ReconnectingConnection;
use crate::node::ThalwegTestNode;
use crate::script::RequestScript;
use authorizer::{Operation, ResourceType};
use protocol::messages::access_control_entry_record::AccessControlEntryRecord;
use protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use protocol::metadata_record::MetadataRecord;
pub(crate) use requests::init_producer;
use requests::{AuthorizationProbe, TestResources};
use std::collections::{BTreeMap, BTreeSet};

const ADMIN_HOST: &str = "127.0.0.1";
pub(crate) const CLIENT_HOST: &str = "127.0.0.2";
pub(crate) const ANONYMOUS: &str = "User:ANONYMOUS";
pub(crate) const STANDARD_AUTHORIZER: &str =
    "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// A test case from the `.tsv` files that record Kafka's response to each request under each set of ACLs.
#[derive(Clone)]
struct TableRow {
    /// Identifies the request to build, as (API, version, request name). The version matters because a few APIs need a
    /// different request for some versions.
    request_key: (String, i16, String),
    /// The version to send.
    version: i16,
    acls: String,
    kafka_response: String,
}

impl TableRow {
    /// Returns Kafka's response, without the IDs of unauthorized topics that AlterShareGroupOffsets leaks in 4.4.0.
    fn expected_response(&self) -> String {
        let (api, ..) = &self.request_key;
        let parts = self.kafka_response.split(' ').map(|part| {
            if api == "AlterShareGroupOffsets" && part.ends_with("[TOPIC_AUTHORIZATION_FAILED]") {
                part.replace('#', "")
            } else {
                part.to_owned()
            }
        });
        parts.collect::<Vec<_>>().join(" ")
    }
}

/// Parses a `.tsv` file of recorded Kafka responses. A line that covers several API versions yields one test case per
/// version.
fn parse_table(table: &str) -> Vec<TableRow> {
    let of_line = |line: &str| {
        let [api, versions, request, acls, seen] = line.split('\t').collect::<Vec<_>>()[..] else {
            panic!("{line}")
        };
        let number = |text: &str| text.parse::<i16>().expect("the version should be a number");
        let range = |range: &str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            number(first)..=number(last)
        };
        let of_version = |version| TableRow {
            request_key: (api.to_owned(), version, request.to_owned()),
            version,
            acls: acls.to_owned(),
            kafka_response: seen.to_owned(),
        };
        versions
            .split(',')
            .flat_map(range)
            .map(of_version)
            .collect::<Vec<_>>()
    };
    table.lines().skip(1).flat_map(of_line).collect()
}

/// Loads the test cases in `kafka-4.4.0.tsv`. Then adds those in `every-version.tsv` whose request and version the
/// first file does not cover. An added test case builds its request in the same way as the closest version in
/// `kafka-4.4.0.tsv`.
fn load_recorded_table() -> Vec<TableRow> {
    let first = parse_table(include_str!("authorization/kafka-4.4.0.tsv"));
    let mut tested: BTreeMap<(&str, &str), BTreeSet<i16>> = BTreeMap::new();
    for TableRow {
        request_key: (api, version, request),
        ..
    } in &first
    {
        tested.entry((api, request)).or_default().insert(*version);
    }
    let others = parse_table(include_str!("authorization/every-version.tsv"))
        .into_iter()
        .filter_map(|mut line| {
            let (api, version, request) = &mut line.request_key;
            let known = tested
                .get(&(api.as_str(), request.as_str()))
                .into_iter()
                .flatten()
                .copied();
            let nearest = known.min_by_key(|known| known.abs_diff(*version));
            if nearest == Some(*version) {
                return None;
            }
            *version = nearest.unwrap_or(*version);
            Some(line)
        });
    let others: Vec<TableRow> = others.collect();
    [first, others].concat()
}

/// One of the client's ACLs: `TYPE:OPERATION`, optionally preceded by `deny` and followed by `any` or `prefixed`.
type AclSpec = String;

/// Expands the shorthand in the ACL column of a `.tsv` file into the sets of ACLs to test. For example,
/// `A:X + B:Y|Z any; C:V` yields three sets. A `None` entry stands for a super user.
fn expand_acl_sets(acls: &str) -> Vec<Option<BTreeSet<AclSpec>>> {
    let expand = |part: &str| -> Vec<AclSpec> {
        let (start, operations) = part
            .rsplit_once(':')
            .expect("the ACL should have a resource type and operations");
        operations
            .split('|')
            .map(|operation| format!("{start}:{operation}"))
            .collect()
    };
    let one = |alternative: &str| -> Vec<Option<BTreeSet<AclSpec>>> {
        match alternative {
            "none" | "any" => vec![Some(BTreeSet::new())],
            "super user" => vec![None],
            parts => {
                let mut sets = vec![BTreeSet::new()];
                for part in parts.split(" + ") {
                    let expanded = expand(part);
                    let with = |set: &BTreeSet<AclSpec>| {
                        expanded
                            .iter()
                            .map(|right| set.iter().cloned().chain([right.clone()]).collect())
                            .collect::<Vec<_>>()
                    };
                    sets = sets.iter().flat_map(with).collect();
                }
                sets.into_iter()
                    .map(|set| Some(propagate_any_suffix(set)))
                    .collect()
            }
        }
    };
    acls.split("; ").flat_map(one).collect()
}

/// If any allow ACL in `set` is a wildcard ACL (suffix `any`), turns all allow ACLs in `set` into wildcard ACLs.
fn propagate_any_suffix(set: BTreeSet<AclSpec>) -> BTreeSet<AclSpec> {
    let is_any = |right: &AclSpec| right.ends_with(" any");
    if !set
        .iter()
        .any(|right| !right.starts_with("deny ") && is_any(right))
    {
        return set;
    }
    let wide = |right: AclSpec| {
        if right.starts_with("deny ") || is_any(&right) {
            right
        } else {
            right + " any"
        }
    };
    set.into_iter().map(wide).collect()
}

/// Returns the resource names of this type that the client is authorized for.
fn authorized_names(kind: ResourceType) -> &'static [&'static str] {
    match kind {
        ResourceType::Topic => &["own", "own.missing", "own.new", "own.old", "own.log"],
        ResourceType::Group => &[
            "own",
            "own.missing",
            "own.old",
            "own.classic",
            "own.consumer",
            "own.consumer2",
            "own.txn",
            "own.share",
            "own.share2",
            "own.share3",
            "own.streams",
            "own.streams2",
            "own.streams3",
        ],
        ResourceType::TransactionalId => &["own", "own.missing", "own.init", "own.ended"],
        ResourceType::Cluster => &["kafka-cluster"],
        ResourceType::User | ResourceType::DelegationToken => &[],
    }
}

fn acl_creations(right: &str) -> Vec<AclCreation<'static>> {
    let (right, permission_type) = right
        .strip_prefix("deny ")
        .map_or((right, 3), |right| (right, 2));
    let mut words = right.split([':', ' ']);
    let mut word = || words.next().unwrap_or_default();
    let (kind, operation, pattern) = (word(), word(), word());
    let kind = *ResourceType::ALL
        .iter()
        .find(|one| one.name() == kind)
        .expect("the resource type should be valid");
    let operation = Operation::ALL
        .iter()
        .find(|one| one.name() == operation)
        .expect("the operation name should be valid");
    let (names, resource_pattern_type): (&[&str], i8) = match pattern {
        _ if kind == ResourceType::Cluster => (authorized_names(kind), 3),
        "any" => (&["*"], 3),
        "prefixed" => (&["own"], 4),
        _ => (authorized_names(kind), 3),
    };
    let creation = |name: &&'static str| AclCreation {
        resource_type: kind.code(),
        resource_name: (*name).into(),
        resource_pattern_type,
        principal: ANONYMOUS.into(),
        host: CLIENT_HOST.into(),
        operation: operation.code(),
        permission_type,
        ..AclCreation::default()
    };
    names.iter().map(creation).collect()
}

/// Replaces the client's ACLs with exactly these. They are in effect when this returns.
pub(crate) fn replace_acls(admin: &mut RequestScript, acls: &BTreeSet<AclSpec>) {
    delete_acls(admin, None);
    let creations: Vec<_> = acls.iter().flat_map(|right| acl_creations(right)).collect();
    let request = CreateAclsRequest {
        creations,
        ..CreateAclsRequest::default()
    };
    assert!(admin.send_unrecorded(3, &request, |response| {
        response.results.iter().all(|result| result.error_code == 0)
    }));
}

/// Deletes the client's ACLs on resources with this name.
pub(crate) fn delete_acls_by_name(admin: &mut RequestScript, name: &str) {
    delete_acls(admin, Some(name));
}

fn delete_acls(admin: &mut RequestScript, name: Option<&str>) {
    let filter = DeleteAclsFilter {
        resource_type_filter: 1,
        resource_name_filter: name.map(Into::into),
        pattern_type_filter: 1,
        principal_filter: None,
        host_filter: Some(CLIENT_HOST.into()),
        operation: 1,
        permission_type: 1,
        ..DeleteAclsFilter::default()
    };
    let request = DeleteAclsRequest {
        filters: vec![filter],
        ..DeleteAclsRequest::default()
    };
    assert_eq!(
        admin.send_unrecorded(3, &request, |response| response.filter_results[0]
            .error_code),
        0
    );
}

/// Returns the bootstrap metadata records that create the ACLs of the admin client.
pub(crate) fn bootstrap_acls() -> Vec<controller::VersionedRecord> {
    let right = |kind: &ResourceType| AccessControlEntryRecord {
        id: types::Uuid(kind.code() as u128 + 1),
        resource_type: kind.code(),
        resource_name: if *kind == ResourceType::Cluster {
            "kafka-cluster".into()
        } else {
            "*".into()
        },
        pattern_type: 3,
        principal: ANONYMOUS.into(),
        host: ADMIN_HOST.into(),
        operation: Operation::All.code(),
        permission_type: 3,
        ..AccessControlEntryRecord::default()
    };
    ResourceType::ALL
        .iter()
        .map(|kind| (MetadataRecord::from(right(kind)), 0))
        .collect()
}

/// Covers attack S38 of `docs/internals/attacks.md`.
#[test]
fn every_api_matches_kafka_under_every_acl() {
    let node = ThalwegTestNode::start_with(
        "rights",
        &[("authorizer.class.name", STANDARD_AUTHORIZER)],
        &bootstrap_acls(),
    );
    let (mut admin, mut client) = (
        RequestScript::new(&node.address()),
        ReconnectingConnection::with_source_host(&node.address(), CLIENT_HOST),
    );
    let mut world = TestResources::create(&mut admin);
    // Apply each ACL set once, and send all relevant requests under it.
    let table = load_recorded_table();
    let mut by_acls: BTreeMap<Option<BTreeSet<AclSpec>>, Vec<(&TableRow, AuthorizationProbe)>> =
        BTreeMap::new();
    for line in &table {
        let Some(question) = requests::probe_for(&line.request_key) else {
            continue;
        };
        expand_acl_sets(&line.acls)
            .into_iter()
            .for_each(|set| by_acls.entry(set).or_default().push((line, question)));
    }
    let (mut mismatches, mut tested) = (Vec::new(), BTreeSet::new());
    for (acls, lines) in by_acls {
        replace_acls(&mut admin, acls.as_ref().unwrap_or(&BTreeSet::new()));
        for (line, question) in lines {
            world.create_resources_to_delete(&mut admin, &line.request_key);
            world.version = Some(line.version);
            let actual = match &acls {
                Some(_) => question(&mut client, &world),
                None => question(&mut admin.connection, &world),
            };
            world.version = None;
            world.delete_created_resources(&mut admin, &line.request_key);
            tested.insert((line.request_key.0.as_str(), line.version));
            let (actual, kafka) = (
                response_notation::strip_successes_and_empties(&actual),
                response_notation::strip_successes_and_empties(&line.expected_response()),
            );
            if actual != kafka {
                let (api, _, request) = &line.request_key;
                let acls = acls
                    .as_ref()
                    .map_or("super user".to_owned(), |acls| format!("{acls:?}"));
                mismatches.push(format!(
                    "{api} {} {request} {acls}\n  kafka {kafka}\n  ours  {actual}",
                    line.version
                ));
            }
        }
    }
    assert!(
        mismatches.is_empty(),
        "{} responses differ:\n{}",
        mismatches.len(),
        mismatches.join("\n")
    );
    let served = thalweg_server::supported_apis()
        .into_iter()
        .filter(|(key, _)| !requests::APIS_TESTED_ELSEWHERE.contains(&key.name()));
    let versions =
        served.flat_map(|(key, versions)| versions.map(move |version| (key.name(), version)));
    let unasked: Vec<_> = versions
        .filter(|version| !tested.contains(version))
        .collect();
    assert_eq!(
        unasked,
        [],
        "every version of every supported API should be tested"
    );
}
