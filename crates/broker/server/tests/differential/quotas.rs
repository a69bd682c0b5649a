//! AlterClientQuotas and DescribeClientQuotas, using clients that the other steps do not use.

use crate::script::Script;
use protocol::messages::alter_client_quotas_request::{AlterClientQuotasRequest, EntityData, EntryData, OpData};
use protocol::messages::describe_client_quotas_request::{ComponentData, DescribeClientQuotasRequest};

/// The types and names that make up a quota entity.
type Entity = &'static [(&'static str, Option<&'static str>)];

fn alter(entity: Entity, key: &'static str, value: Option<f64>) -> AlterClientQuotasRequest<'static> {
    let part = |(kind, name): &(&'static str, Option<&'static str>)| EntityData {
        entity_type: (*kind).into(),
        entity_name: name.map(Into::into),
        ..EntityData::default()
    };
    let change =
        OpData { key: key.into(), value: value.unwrap_or_default(), remove: value.is_none(), ..OpData::default() };
    let entry = EntryData { entity: entity.iter().map(part).collect(), ops: vec![change], ..EntryData::default() };
    AlterClientQuotasRequest { entries: vec![entry], ..AlterClientQuotasRequest::default() }
}

fn describe(
    components: &[(&'static str, i8, Option<&'static str>)],
    strict: bool,
) -> DescribeClientQuotasRequest<'static> {
    let component = |(kind, match_type, name): &(&'static str, i8, Option<&'static str>)| ComponentData {
        entity_type: (*kind).into(),
        match_type: *match_type,
        match_: name.map(Into::into),
        ..ComponentData::default()
    };
    let components = components.iter().map(component).collect();
    DescribeClientQuotasRequest { components, strict, ..DescribeClientQuotasRequest::default() }
}

pub(crate) fn quotas(script: &mut Script) {
    const CAROL: Entity = &[("user", Some("carol"))];
    const BOTH: Entity = &[("user", Some("carol")), ("client-id", None)];
    const IP: Entity = &[("ip", Some("10.0.0.1"))];
    let alters: [(&str, Entity, &'static str, Option<f64>); 20] = [
        ("user", CAROL, "producer_byte_rate", Some(1_000.0)),
        ("user-again", CAROL, "producer_byte_rate", Some(1_000.0)),
        ("user-time", CAROL, "request_percentage", Some(0.5)),
        ("user-and-default-client", BOTH, "consumer_byte_rate", Some(2_000.0)),
        ("ip", IP, "connection_creation_rate", Some(5.0)),
        ("zero", CAROL, "producer_byte_rate", Some(0.0)),
        ("negative", CAROL, "producer_byte_rate", Some(-1.0)),
        ("fraction", CAROL, "producer_byte_rate", Some(1.5)),
        ("too-large", IP, "connection_creation_rate", Some(3e9)),
        ("unknown", CAROL, "x", Some(1.0)),
        ("unknown-removed", CAROL, "x", None),
        ("rate-of-user", CAROL, "connection_creation_rate", Some(1.0)),
        ("bytes-of-ip", IP, "producer_byte_rate", Some(1.0)),
        ("ip-and-user", &[("ip", Some("10.0.0.1")), ("user", Some("carol"))], "connection_creation_rate", Some(1.0)),
        ("no-address", &[("ip", Some("nowhere.invalid"))], "connection_creation_rate", Some(1.0)),
        ("nobody", &[], "producer_byte_rate", Some(1.0)),
        ("nameless", &[("user", Some(""))], "producer_byte_rate", Some(1.0)),
        ("group", &[("group", Some("carol"))], "producer_byte_rate", Some(1.0)),
        ("removed", BOTH, "consumer_byte_rate", None),
        ("removed-again", BOTH, "consumer_byte_rate", None),
    ];
    for (label, entity, key, value) in alters {
        script.all(label, |_| alter(entity, key, value));
    }
    script.all("validate-only", |_| AlterClientQuotasRequest { validate_only: true, ..alter(BOTH, "x", Some(1.0)) });
    script.all("none", |_| AlterClientQuotasRequest::default());
    script.all("everything", |_| describe(&[], false));
    script.all("everything-strictly", |_| describe(&[], true));
    script.all("one", |_| describe(&[("user", 0, Some("carol"))], true));
    script.all("the-default", |_| describe(&[("user", 1, None)], false));
    script.all("any-ip", |_| describe(&[("ip", 2, None)], false));
    script.all("unknown-kind", |_| describe(&[("group", 2, None)], false));
    script.all("no-kind", |_| describe(&[("", 2, None)], false));
    script.all("unknown-match", |_| describe(&[("user", 3, None)], false));
    script.all("nameless", |_| describe(&[("user", 0, None)], false));
    script.all("named-default", |_| describe(&[("user", 1, Some("carol"))], false));
    script.all("twice", |_| describe(&[("user", 2, None), ("user", 2, None)], false));
    script.all("ip-and-user", |_| describe(&[("ip", 2, None), ("user", 2, None)], false));
}
