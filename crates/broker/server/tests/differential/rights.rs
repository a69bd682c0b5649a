//! Rights: every served API under every kind of right, line by line against what Apache Kafka 4.4.0 answered
//! (S38). `rights/kafka-4.4.0.tsv` was recorded from four fresh nodes with StandardAuthorizer, metadata.version
//! 4.4-IV2, and has one version or two of each request under every right that changes something. In
//! `rights/every-version.tsv`, recorded from another one, stands each request in all its versions: without rights, with
//! a wrong one, and with the right ones by name, by prefix, for all names, and denied.
//!
//! A line says: this request, under each of these rights, is answered so. Topics, groups and transactional ids come in
//! fours: `own` (the asker has the rights), `own.missing` (also, but there is none), `other` and `other.missing` (no
//! rights). The asker and the admin are both anonymous and differ in their addresses, which their ACLs name.

mod questions;
mod seen;
mod shares;
pub(crate) mod streams;

use crate::node::OwnNode;
use crate::script::Script;
use crate::wire::Wire;
use authorizer::{Operation, ResourceType};
use protocol::messages::access_control_entry_record::AccessControlEntryRecord;
use protocol::messages::create_acls_request::{AclCreation, CreateAclsRequest};
use protocol::messages::delete_acls_request::{DeleteAclsFilter, DeleteAclsRequest};
use protocol::metadata_record::MetadataRecord;
pub(crate) use questions::begin;
use questions::{Question, World};
use std::collections::{BTreeMap, BTreeSet};

const ADMIN: &str = "127.0.0.1";
pub(crate) const ASKER: &str = "127.0.0.2";
pub(crate) const ANONYMOUS: &str = "User:ANONYMOUS";
pub(crate) const STANDARD: &str = "org.apache.kafka.metadata.authorizer.StandardAuthorizer";

/// A line of the table of rights.
#[derive(Clone)]
struct Line {
    /// API, version and request. Which question it is depends on the version in a few cases.
    question: (String, i16, String),
    /// The version that is asked.
    version: i16,
    rights: String,
    seen: String,
}

/// Each line of a table, once for each of its versions.
fn lines(table: &str) -> Vec<Line> {
    let of_line = |line: &str| {
        let [api, versions, request, rights, seen] = line.split('\t').collect::<Vec<_>>()[..] else { panic!("{line}") };
        let number = |text: &str| text.parse::<i16>().expect("a version");
        let range = |range: &str| {
            let (first, last) = range.split_once('-').unwrap_or((range, range));
            number(first)..=number(last)
        };
        let of_version = |version| Line {
            question: (api.to_owned(), version, request.to_owned()),
            version,
            rights: rights.to_owned(),
            seen: seen.to_owned(),
        };
        versions.split(',').flat_map(range).map(of_version).collect::<Vec<_>>()
    };
    table.lines().skip(1).flat_map(of_line).collect()
}

/// Both tables, the second without what stands in the first. Its requests are asked as the first one has them in the
/// nearest version.
fn table() -> Vec<Line> {
    let first = lines(include_str!("rights/kafka-4.4.0.tsv"));
    let mut asked: BTreeMap<(&str, &str), BTreeSet<i16>> = BTreeMap::new();
    for Line { question: (api, version, request), .. } in &first {
        asked.entry((api, request)).or_default().insert(*version);
    }
    let others = lines(include_str!("rights/every-version.tsv")).into_iter().filter_map(|mut line| {
        let (api, version, request) = &mut line.question;
        let known = asked.get(&(api.as_str(), request.as_str())).into_iter().flatten().copied();
        let nearest = known.min_by_key(|known| known.abs_diff(*version));
        if nearest == Some(*version) {
            return None;
        }
        *version = nearest.unwrap_or(*version);
        Some(line)
    });
    let others: Vec<Line> = others.collect();
    [first, others].concat()
}

/// One ACL of the asker's: `TYPE:OPERATION`, with `deny ` before it, and ` any` or ` prefixed` after it.
type Right = String;

/// The sets of rights that a line is about: `A:X + B:Y|Z any; C:V` are three. `None` is a super user's.
fn sets(rights: &str) -> Vec<Option<BTreeSet<Right>>> {
    let expand = |part: &str| -> Vec<Right> {
        let (start, operations) = part.rsplit_once(':').expect("a type and operations");
        operations.split('|').map(|operation| format!("{start}:{operation}")).collect()
    };
    let one = |alternative: &str| -> Vec<Option<BTreeSet<Right>>> {
        match alternative {
            "none" | "any" => vec![Some(BTreeSet::new())],
            "super user" => vec![None],
            parts => {
                let mut sets = vec![BTreeSet::new()];
                for part in parts.split(" + ") {
                    let expanded = expand(part);
                    let with = |set: &BTreeSet<Right>| {
                        expanded
                            .iter()
                            .map(|right| set.iter().cloned().chain([right.clone()]).collect())
                            .collect::<Vec<_>>()
                    };
                    sets = sets.iter().flat_map(with).collect();
                }
                sets.into_iter().map(|set| Some(everywhere(set))).collect()
            }
        }
    };
    rights.split("; ").flat_map(one).collect()
}

/// `any` stands for all rights of a set but its denials.
fn everywhere(set: BTreeSet<Right>) -> BTreeSet<Right> {
    let is_any = |right: &Right| right.ends_with(" any");
    if !set.iter().any(|right| !right.starts_with("deny ") && is_any(right)) {
        return set;
    }
    let wide = |right: Right| if right.starts_with("deny ") || is_any(&right) { right } else { right + " any" };
    set.into_iter().map(wide).collect()
}

/// The names that are the asker's own, by type.
fn own(kind: ResourceType) -> &'static [&'static str] {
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

fn creations(right: &str) -> Vec<AclCreation<'static>> {
    let (right, permission_type) = right.strip_prefix("deny ").map_or((right, 3), |right| (right, 2));
    let mut words = right.split([':', ' ']);
    let mut word = || words.next().unwrap_or_default();
    let (kind, operation, pattern) = (word(), word(), word());
    let kind = *ResourceType::ALL.iter().find(|one| one.name() == kind).expect("a type");
    let operation = Operation::ALL.iter().find(|one| one.name() == operation).expect("an operation");
    let (names, resource_pattern_type): (&[&str], i8) = match pattern {
        _ if kind == ResourceType::Cluster => (own(kind), 3),
        "any" => (&["*"], 3),
        "prefixed" => (&["own"], 4),
        _ => (own(kind), 3),
    };
    let creation = |name: &&'static str| AclCreation {
        resource_type: kind.code(),
        resource_name: (*name).into(),
        resource_pattern_type,
        principal: ANONYMOUS.into(),
        host: ASKER.into(),
        operation: operation.code(),
        permission_type,
        ..AclCreation::default()
    };
    names.iter().map(creation).collect()
}

/// Gives the asker exactly these rights. They hold once the answer is there.
pub(crate) fn grant(admin: &mut Script, rights: &BTreeSet<Right>) {
    remove_those(admin, None);
    let creations: Vec<_> = rights.iter().flat_map(|right| creations(right)).collect();
    let request = CreateAclsRequest { creations, ..CreateAclsRequest::default() };
    assert!(admin.look(3, &request, |response| response.results.iter().all(|result| result.error_code == 0)));
}

/// Takes the asker's rights on resources of this name back.
pub(crate) fn remove(admin: &mut Script, name: &str) {
    remove_those(admin, Some(name));
}

fn remove_those(admin: &mut Script, name: Option<&str>) {
    let filter = DeleteAclsFilter {
        resource_type_filter: 1,
        resource_name_filter: name.map(Into::into),
        pattern_type_filter: 1,
        principal_filter: None,
        host_filter: Some(ASKER.into()),
        operation: 1,
        permission_type: 1,
        ..DeleteAclsFilter::default()
    };
    let request = DeleteAclsRequest { filters: vec![filter], ..DeleteAclsRequest::default() };
    assert_eq!(admin.look(3, &request, |response| response.filter_results[0].error_code), 0);
}

/// The admin's rights stand in the cluster's first records.
pub(crate) fn first_rights() -> Vec<controller::VersionedRecord> {
    let right = |kind: &ResourceType| AccessControlEntryRecord {
        id: types::Uuid(kind.code() as u128 + 1),
        resource_type: kind.code(),
        resource_name: if *kind == ResourceType::Cluster { "kafka-cluster".into() } else { "*".into() },
        pattern_type: 3,
        principal: ANONYMOUS.into(),
        host: ADMIN.into(),
        operation: Operation::All.code(),
        permission_type: 3,
        ..AccessControlEntryRecord::default()
    };
    ResourceType::ALL.iter().map(|kind| (MetadataRecord::from(right(kind)), 0)).collect()
}

#[test]
fn s38_every_api_answers_under_every_right_as_kafka_does() {
    let node = OwnNode::start_with("rights", &[("authorizer.class.name", STANDARD)], &first_rights());
    let (mut admin, mut asker) = (Script::new(&node.address()), Wire::from_host(&node.address(), ASKER));
    let mut world = World::made(&mut admin);
    // Every set of rights once, and all requests of interest under it.
    let table = table();
    let mut by_rights: BTreeMap<Option<BTreeSet<Right>>, Vec<(&Line, Question)>> = BTreeMap::new();
    for line in &table {
        let Some(question) = questions::of(&line.question) else { continue };
        sets(&line.rights).into_iter().for_each(|set| by_rights.entry(set).or_default().push((line, question)));
    }
    let (mut wrong, mut asked) = (Vec::new(), BTreeSet::new());
    for (rights, lines) in by_rights {
        grant(&mut admin, rights.as_ref().unwrap_or(&BTreeSet::new()));
        for (line, question) in lines {
            world.prepare(&mut admin, &line.question);
            world.version = Some(line.version);
            let said = match &rights {
                Some(_) => question(&mut asker, &world),
                None => question(&mut admin.wire, &world),
            };
            world.version = None;
            world.clean_up(&mut admin, &line.question);
            asked.insert((line.question.0.as_str(), line.version));
            let (said, kafka) = (seen::normal(&said), seen::normal(&line.seen));
            if said != kafka {
                let (api, _, request) = &line.question;
                let rights = rights.as_ref().map_or("super user".to_owned(), |rights| format!("{rights:?}"));
                wrong.push(format!("{api} {} {request} {rights}\n  kafka {kafka}\n  ours  {said}", line.version));
            }
        }
    }
    assert!(wrong.is_empty(), "{} answers differ:\n{}", wrong.len(), wrong.join("\n"));
    let served =
        thalweg_server::served_apis().into_iter().filter(|(key, _)| !questions::ELSEWHERE.contains(&key.name()));
    let versions = served.flat_map(|(key, versions)| versions.map(move |version| (key.name(), version)));
    let unasked: Vec<_> = versions.filter(|version| !asked.contains(version)).collect();
    assert_eq!(unasked, [], "every version of every served API has its question");
}
