use super::declaration::{Declaration, InvalidFile, read_limited};
use super::plan::{
    Change, ClusterState, Conflict, PasswordCheck, Plan, TopicState, UnverifiedPasswords,
    UserState, plan,
};
use auth::{ScramHash, Secret};

const PASSWORD: &str = "correct horse";
const FULL_FILE: &str = "
topics:
  - {name: orders, partitions: 3, replicationFactor: 1, configs: {retention.ms: 7d, segment.bytes: 2097152}}
users:
  - {name: alice, passwordEnv: ALICE}
acls:
  - {user: alice, allow: [consume], topics: [orders], groups: ['billing-*']}
  - {user: alice, deny: [read], topics: [secrets], host: 10.0.0.1}
quotas:
  - {user: alice, clientId: default, limits: {producer_byte_rate: 1MiB}}
";

fn parse(text: &str) -> Result<Declaration, InvalidFile> {
    Declaration::parse(text, &|_| Ok(Secret::new(PASSWORD)))
}

fn declare(sections: &str) -> Declaration {
    parse(&format!("version: 1\n{sections}")).unwrap()
}

fn plan_for(sections: &str, state: &ClusterState) -> Result<Plan, Conflict> {
    plan(&declare(sections), state, UnverifiedPasswords::Keep)
}

fn lines(plan: &Plan) -> Vec<String> {
    plan.changes.iter().map(Change::to_string).collect()
}

/// Returns a cluster whose topic `orders` has three partitions, one replica and these configs.
fn with_orders(configs: &[(&str, &str)]) -> ClusterState {
    let topic = TopicState {
        partitions: 3,
        replication_factor: 1,
        configs: configs
            .iter()
            .map(|&(name, value)| (name.to_owned(), value.to_owned()))
            .collect(),
        overrides: configs.iter().map(|&(name, _)| name.to_owned()).collect(),
    };
    ClusterState {
        topics: [("orders".to_owned(), topic)].into(),
        ..ClusterState::default()
    }
}

fn add_alice(state: &mut ClusterState, password: PasswordCheck) {
    let user = UserState {
        mechanisms: vec![ScramHash::Sha512],
        password,
    };
    state.users.insert("alice".to_owned(), user);
}

#[test]
fn empty_cluster_gets_everything_with_deny_acls_before_allow_acls() {
    let plan = plan_for(FULL_FILE, &ClusterState::default()).unwrap();

    assert_eq!(
        lines(&plan),
        [
            "create topic orders: partitions=3, replicationFactor=1, retention.ms=604800000, segment.bytes=2097152",
            "set quotas of client-id default, user alice: producer_byte_rate=1048576",
            "create ACL DENY User:alice from 10.0.0.1: READ on TOPIC:LITERAL:secrets",
            "create ACL ALLOW User:alice from *: READ on TOPIC:LITERAL:orders",
            "create ACL ALLOW User:alice from *: READ on GROUP:PREFIXED:billing-",
            "create user alice (SCRAM-SHA-256, SCRAM-SHA-512)",
        ]
    );
    assert!(!format!("{plan:?}").contains(PASSWORD));
}

#[test]
fn matching_cluster_needs_no_change_and_keeps_what_the_file_omits() {
    let declared = declare(FULL_FILE);
    let mut state = with_orders(&[
        ("retention.ms", "604800000"),
        ("segment.bytes", "2097152"),
        ("cleanup.policy", "compact"),
    ]);
    state.acls = declared.acls;
    state.quotas = declared.quotas;
    add_alice(&mut state, PasswordCheck::Accepted);

    for sections in [FULL_FILE, "topics: [{name: orders}]", ""] {
        let plan = plan_for(sections, &state).unwrap();
        assert!(plan.changes.is_empty(), "{plan:?}");
    }
}

#[test]
fn other_spelling_of_a_config_value_is_no_change() {
    for (name, actual, declared) in [
        ("cleanup.policy", "compact,delete", "compact, delete"),
        ("min.cleanable.dirty.ratio", "1.0", "1"),
        ("remote.storage.enable", "true", "TRUE"),
        ("retention.ms", "1000", "+1000"),
    ] {
        let file = format!("topics: [{{name: orders, configs: {{{name}: '{declared}'}}}}]");
        let plan = plan_for(&file, &with_orders(&[(name, actual)])).unwrap();
        assert!(plan.changes.is_empty(), "{plan:?}");
    }
}

#[test]
fn changes_that_can_delete_records_are_marked_even_if_the_old_value_is_inherited() {
    for (name, from, to, destroys_data) in [
        ("retention.ms", "604800000", "1d", true),
        ("retention.ms", "-1", "3650d", true),
        ("retention.ms", "604800000", "7d", false),
        ("retention.ms", "604800000", "30d", false),
        ("retention.ms", "604800000", "-1", false),
        ("retention.ms", "604800000", "-0", true),
        ("retention.bytes", "-1", "1TiB", true),
        ("delete.retention.ms", "86400000", "0", true),
        ("min.compaction.lag.ms", "1000", "0", true),
        ("cleanup.policy", "delete", "compact", true),
        ("cleanup.policy", "compact", "compact,delete", true),
        ("cleanup.policy", "compact,delete", "compact", false),
        ("remote.storage.enable", "true", "false", true),
        ("remote.storage.enable", "false", "false", false),
        ("remote.log.delete.on.disable", "false", "true", true),
        ("unclean.leader.election.enable", "false", "true", true),
        ("segment.ms", "604800000", "1h", false),
    ] {
        let mut state = with_orders(&[(name, from)]);
        state.topics.get_mut("orders").unwrap().overrides.clear();
        let file = format!("topics: [{{name: orders, configs: {{{name}: '{to}'}}}}]");

        let plan = plan_for(&file, &state).unwrap();

        let marks: Vec<bool> = plan.changes.iter().map(Change::destroys_data).collect();
        assert_eq!(marks, [destroys_data], "{name}: {from} -> {to}");
    }
}

#[test]
fn quota_with_a_null_user_does_not_apply_to_all_users() {
    let file = "{version: 1, quotas: [{user: null, clientId: c, limits: {producer_byte_rate: 1}}]}";

    let error = parse(file).unwrap_err();

    assert!(error.to_string().contains("has no value"), "{error}");
}

#[test]
fn partitions_only_grow_and_the_replication_factor_must_match() {
    let state = with_orders(&[]);
    let plan_with = |setting| plan_for(&format!("topics: [{{name: orders, {setting}}}]"), &state);

    assert!(matches!(
        plan_with("partitions: 4").unwrap().changes[..],
        [Change::AddPartitions { from: 3, to: 4, .. }]
    ));
    assert!(matches!(
        plan_with("partitions: 2"),
        Err(Conflict::FewerPartitions { .. })
    ));
    assert!(matches!(
        plan_with("replicationFactor: 3"),
        Err(Conflict::ReplicationFactor { .. })
    ));
}

#[test]
fn password_is_set_only_if_it_is_rejected_or_a_reset_or_mechanism_requires_it() {
    use PasswordCheck::{Accepted, Rejected, Unverified};
    use UnverifiedPasswords::{Keep, Reset};

    for (check, unverified, declared, expected) in [
        (Accepted, Reset, "", None),
        (Rejected, Keep, "", Some("SCRAM-SHA-512")),
        (Unverified, Keep, "", None),
        (Unverified, Reset, "", Some("SCRAM-SHA-512")),
        (
            Accepted,
            Keep,
            "SCRAM-SHA-256",
            Some("SCRAM-SHA-256, SCRAM-SHA-512"),
        ),
    ] {
        let mut state = ClusterState::default();
        add_alice(&mut state, check);
        let file = format!("users: [{{name: alice, passwordEnv: A, mechanisms: [{declared}]}}]");

        let plan = plan(&declare(&file), &state, unverified).unwrap();

        let expected = expected.map(|list| format!("set the password of user alice ({list})"));
        assert_eq!(lines(&plan), Vec::from_iter(expected));
        let is_reported = plan.unverified_users == ["alice"];
        assert_eq!(is_reported, check == Unverified && unverified == Keep);
    }
}

#[test]
fn json_is_accepted_and_other_versions_are_not() {
    let json = r#"{"version":1,"topics":[{"name":"t","configs":{"preallocate":false}}]}"#;
    assert_eq!(
        parse(json).unwrap().topics[0].configs["preallocate"],
        "false"
    );

    for text in ["", "topics: []", "version: 2\nschemas: []", "[1]"] {
        assert!(matches!(parse(text), Err(InvalidFile::Version)), "{text}");
    }
}

#[test]
fn invalid_entries_are_rejected_without_quoting_a_password() {
    #[rustfmt::skip] // one case per line
    let cases = [
        ("topic: []", "unknown field `topic`"),
        ("topics: [{name: t, replicas: 3}]", "unknown field `replicas`"),
        ("topics: [{name: a.b}, {name: a_b}]", "already declares topic a.b"),
        ("topics: [{name: t, partitions: -1}]", "at least 1"),
        ("topics: [{name: t, configs: {retention.ms: 1, retention.ms: 2}}]", "duplicate"),
        ("topics: [{name: t, configs: {retention.ms: 1GiB}}]", "is a size"),
        ("topics: [{name: t, configs: {retention.ms: soon}}]", "Not a number"),
        ("users: [{name: a, password: correct horse}]", "unknown field `password`"),
        ("users: [{name: a}]", "passwordEnv or passwordFile"),
        ("users: [{name: a, passwordEnv: A}, {name: 'User:a', passwordEnv: B}]", "already declares"),
        ("acls: [{user: a, topics: [t]}]", "allow or deny"),
        ("acls: [{user: a, allow: [read]}]", "none of its resources"),
        ("acls: [{user: a, deny: [write], topics: [t], groups: [g]}]", "no operation applies to GROUP"),
        ("acls: [{user: a, deny: [read], topics: [t], host: laptop}]", "use an IP address"),
        ("quotas: [{limits: {}}]", "set user"),
        ("quotas: [{user: a, limits: {producer_byte_rate: 0}}]", "positive number"),
        ("quotas: [{user: a, limits: {}}, {user: a, limits: {}}]", "already has quotas"),
    ];

    for (sections, expected) in cases {
        let error = parse(&format!("version: 1\n{sections}")).unwrap_err();
        let message = error.to_string();
        assert!(message.contains(expected), "{sections}: {message}");
        assert!(!message.contains(PASSWORD), "{message}");
    }
}

#[test]
fn file_means_the_same_however_it_was_saved() {
    let clean = format!("version: 1\n{FULL_FILE}");
    let marked = format!("\u{feff}{}", clean.replace('\n', " \r\n\r\n"));
    let expected = format!("{:?}", parse(&clean).unwrap());

    for bytes in [
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        marked.into_bytes(),
        [b"# f\xfcr\n", clean.as_bytes()].concat(),
    ] {
        let text = read_limited(bytes.as_slice()).unwrap();
        assert_eq!(format!("{:?}", parse(&text).unwrap()), expected);
    }

    let error = read_limited(&b"# f\xfcr\nacls: [{user: 'a #\xfc'}]"[..]).unwrap_err();
    assert!(error.to_string().starts_with("line 2 "), "{error}");
}

#[test]
fn rule_that_cannot_match_is_rejected() {
    for (section, reason) in [
        (
            "acls: [{user: 'user:bob', deny: [read], topics: [a]}]",
            "write `User:bob`",
        ),
        (
            "acls: [{user: bob, deny: [read], topics: ['a,b']}]",
            "cannot contain ','",
        ),
        (
            "quotas: [{user: '*', limits: {producer_byte_rate: 1MB}}]",
            "not a wildcard",
        ),
    ] {
        let error = parse(&format!("version: 1\n{section}")).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
    }
}
