use super::{SubjectOwner, VersionMatch};
use crate::registry::{
    IdRange, NewSchema, Record, Reference, RegistryChange, RegistryState, VersionSelector,
};
use serde_json::{Map, json};
use types::Timestamp;

const SEED: u128 = 7;
const FIRST_ID: i32 = 107_000_001;

fn apply(state: &mut RegistryState, records: &[Record]) {
    for record in records {
        let value = record.value.as_deref().map(str::as_bytes);
        state.apply(record.key.as_bytes(), value, Timestamp(1));
    }
}

fn change(state: &mut RegistryState, change: &RegistryChange) -> serde_json::Value {
    let plan = state.plan_change(change).expect("the change is valid");

    apply(state, &plan.records);
    plan.response
}

fn register_schema(state: &mut RegistryState, subject: &str, schema: NewSchema) -> i32 {
    let registration = RegistryChange::Register {
        subject: subject.to_owned(),
        schema,
        normalize: false,
    };

    let id = change(state, &registration)["id"].as_i64();
    id.expect("the response has an ID") as i32
}

/// Registers a record `R` with one optional field, and returns its ID.
fn register(state: &mut RegistryState, subject: &str, field: &str) -> i32 {
    let fields = json!([{"name": field, "type": "int", "default": 0}]);
    let schema = NewSchema {
        text: json!({"type": "record", "name": "R", "fields": fields}).to_string(),
        ..NewSchema::default()
    };

    register_schema(state, subject, schema)
}

fn delete(state: &mut RegistryState, subject: &str, version: i32, permanent: bool) {
    let deletion = RegistryChange::DeleteVersion {
        subject: subject.to_owned(),
        version: VersionSelector::Number(version),
        permanent,
    };

    change(state, &deletion);
}

/// Merges, and checks that a second merge has nothing to do.
fn merge(local: &mut RegistryState, source: &RegistryState, owner: SubjectOwner) {
    let records = local.plan_merge(source, &|_| owner, SEED);
    apply(local, &records);

    assert_eq!(local.plan_merge(source, &|_| owner, SEED), []);
}

fn live_ids(state: &RegistryState, subject: &str) -> Vec<i32> {
    state.live_versions(subject).map(|one| one.id).collect()
}

/// Returns a source with version 1 of subject `s`, and a copy that has its own range.
fn split_registries() -> (RegistryState, RegistryState) {
    let mut source = RegistryState::default();
    register(&mut source, "s", "a");

    let mut local = source.clone();
    apply(&mut local, &[IdRange::from_seed(SEED).to_record()]);
    (source, local)
}

#[test]
fn registries_that_merge_each_other_never_assign_the_same_id() {
    let (mut source, mut local) = split_registries();
    let mut ids = std::collections::BTreeSet::new();

    for round in 0..3 {
        assert!(ids.insert(register(&mut local, "l", &format!("l{round}"))));
        assert!(ids.insert(register(&mut source, "s", &format!("s{round}"))));

        merge(&mut local, &source, SubjectOwner::Both);
        merge(&mut source, &local, SubjectOwner::Both);
    }

    assert_eq!(live_ids(&local, "l"), [0, 1, 2].map(|n| FIRST_ID + n));
    assert_eq!(live_ids(&local, "l"), live_ids(&source, "l"));
    assert_eq!(live_ids(&local, "s"), live_ids(&source, "s"));
}

#[test]
fn range_applies_to_every_context_and_never_repeats_an_id() {
    let (_, mut local) = split_registries();
    assert_eq!(register(&mut local, ":.team:s", "x"), FIRST_ID);

    assert_eq!(register(&mut local, "t", "x"), FIRST_ID);
    delete(&mut local, "t", 1, false);
    delete(&mut local, "t", 1, true);
    assert_eq!(register(&mut local, "t", "y"), FIRST_ID + 1);
}

#[test]
fn registry_leaves_a_range_that_it_has_inherited_from_the_source() {
    let (_, source) = split_registries();
    let mut local = source.clone();

    merge(&mut local, &source, SubjectOwner::Both);

    assert_ne!(local.id_range(), source.id_range());
}

#[test]
fn subject_that_both_sides_extend_keeps_all_ids_and_references() {
    let (mut source, mut local) = split_registries();
    register(&mut local, "s", "here");
    let theirs = register(&mut source, "s", "there");

    let outer = NewSchema {
        text: json!({"type": "record", "name": "O", "fields": [{"name": "r", "type": "R"}]})
            .to_string(),
        references: vec![Reference {
            name: "R".to_owned(),
            subject: "s".to_owned(),
            version: 2,
        }],
        ..NewSchema::default()
    };
    register_schema(&mut source, "outer", outer);
    merge(&mut local, &source, SubjectOwner::Both);

    assert_eq!(live_ids(&local, "s"), [1, FIRST_ID, theirs]);
    let outer = local.versions("outer").next().unwrap();
    let imports = local.resolve_imports(&outer.references).unwrap();
    assert!(imports[0].text.contains("there"), "{}", imports[0].text);

    let matches: Vec<_> = source
        .all_versions()
        .map(|version| local.match_version(&source, version))
        .collect();
    let renumbered = VersionMatch::Renumbered(3);
    assert_eq!(
        matches,
        [VersionMatch::Same, VersionMatch::Same, renumbered]
    );
}

#[test]
fn source_cannot_change_the_live_versions_of_a_topic_that_has_moved() {
    let (mut source, mut local) = split_registries();
    let late = register(&mut source, "s", "late");
    delete(&mut source, "s", 1, false);

    merge(&mut local, &source, SubjectOwner::Local);

    assert_eq!(live_ids(&local, "s"), [1]);
    assert!(local.versions("s").any(|version| version.id == late));
}

#[test]
fn subject_of_a_mirrored_topic_follows_soft_deletes_and_configs_but_loses_no_id() {
    let (mut source, mut local) = split_registries();
    register(&mut source, "s", "b");
    delete(&mut source, "s", 1, false);
    let config = RegistryChange::SetConfig {
        subject: Some("s".to_owned()),
        config: Map::from_iter([("compatibility".to_owned(), json!("FULL"))]),
    };
    change(&mut source, &config);

    merge(&mut local, &source, SubjectOwner::Source);
    assert_eq!(live_ids(&local, "s"), [2]);
    assert_eq!(local.compatibility_level(Some("s")).name(), "FULL");

    register(&mut source, "s", "a");
    delete(&mut source, "s", 2, false);
    delete(&mut source, "s", 2, true);
    merge(&mut local, &source, SubjectOwner::Source);
    assert_eq!(live_ids(&local, "s"), [2, 1]);
}

#[test]
fn conflicting_id_keeps_its_local_meaning() {
    let mut source = RegistryState::default();
    register(&mut source, "t", "price");
    register(&mut source, "t", "quantity");
    let mut local = RegistryState::default();
    register(&mut local, "people", "age");

    merge(&mut local, &source, SubjectOwner::Source);

    let first = source.all_versions().next().unwrap();
    assert_eq!(local.match_version(&source, first), VersionMatch::Conflict);
    assert_eq!(live_ids(&local, "people"), [1]);
    assert_eq!(live_ids(&local, "t"), [2]);
}

#[test]
fn only_the_next_ids_of_another_registry_are_expected() {
    let (source, local) = split_registries();

    assert!(local.expects_id(2));
    assert!(!source.expects_id(2));
    for id in [i32::MIN, 1, 5_000, FIRST_ID, i32::MAX] {
        assert!(!local.expects_id(id), "{id}");
    }
}
