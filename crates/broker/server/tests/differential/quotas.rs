//! AlterClientQuotas and DescribeClientQuotas. The quotas are set on clients that the rest of the test does not use.

use crate::script::RequestScript;
use protocol::messages::alter_client_quotas_request::{
    AlterClientQuotasRequest, EntityData, EntryData, OpData,
};
use protocol::messages::describe_client_quotas_request::{
    ComponentData, DescribeClientQuotasRequest,
};

/// The types and names that make up a quota entity.
type QuotaEntitySpec = &'static [(&'static str, Option<&'static str>)];

fn alter_quotas_request(
    entity: QuotaEntitySpec,
    key: &'static str,
    value: Option<f64>,
) -> AlterClientQuotasRequest<'static> {
    let part = |(kind, name): &(&'static str, Option<&'static str>)| EntityData {
        entity_type: (*kind).into(),
        entity_name: name.map(Into::into),
        ..EntityData::default()
    };
    let change = OpData {
        key: key.into(),
        value: value.unwrap_or_default(),
        remove: value.is_none(),
        ..OpData::default()
    };
    let entry = EntryData {
        entity: entity.iter().map(part).collect(),
        ops: vec![change],
        ..EntryData::default()
    };
    AlterClientQuotasRequest {
        entries: vec![entry],
        ..AlterClientQuotasRequest::default()
    }
}

fn describe_quotas_request(
    components: &[(&'static str, i8, Option<&'static str>)],
    strict: bool,
) -> DescribeClientQuotasRequest<'static> {
    let component =
        |(kind, match_type, name): &(&'static str, i8, Option<&'static str>)| ComponentData {
            entity_type: (*kind).into(),
            match_type: *match_type,
            match_: name.map(Into::into),
            ..ComponentData::default()
        };
    let components = components.iter().map(component).collect();
    DescribeClientQuotasRequest {
        components,
        strict,
        ..DescribeClientQuotasRequest::default()
    }
}

pub(crate) fn quota_steps(script: &mut RequestScript) {
    const CAROL: QuotaEntitySpec = &[("user", Some("carol"))];
    const USER_AND_CLIENT_ID: QuotaEntitySpec = &[("user", Some("carol")), ("client-id", None)];
    const IP: QuotaEntitySpec = &[("ip", Some("10.0.0.1"))];
    let alters: [(&str, QuotaEntitySpec, &'static str, Option<f64>); 20] = [
        ("user", CAROL, "producer_byte_rate", Some(1_000.0)),
        ("user-again", CAROL, "producer_byte_rate", Some(1_000.0)),
        ("user-time", CAROL, "request_percentage", Some(0.5)),
        (
            "user-and-default-client",
            USER_AND_CLIENT_ID,
            "consumer_byte_rate",
            Some(2_000.0),
        ),
        ("ip", IP, "connection_creation_rate", Some(5.0)),
        ("zero", CAROL, "producer_byte_rate", Some(0.0)),
        ("negative", CAROL, "producer_byte_rate", Some(-1.0)),
        ("fraction", CAROL, "producer_byte_rate", Some(1.5)),
        ("too-large", IP, "connection_creation_rate", Some(3e9)),
        ("unknown", CAROL, "x", Some(1.0)),
        ("unknown-removed", CAROL, "x", None),
        ("rate-of-user", CAROL, "connection_creation_rate", Some(1.0)),
        ("bytes-of-ip", IP, "producer_byte_rate", Some(1.0)),
        (
            "ip-and-user",
            &[("ip", Some("10.0.0.1")), ("user", Some("carol"))],
            "connection_creation_rate",
            Some(1.0),
        ),
        (
            "no-address",
            &[("ip", Some("nowhere.invalid"))],
            "connection_creation_rate",
            Some(1.0),
        ),
        ("nobody", &[], "producer_byte_rate", Some(1.0)),
        (
            "nameless",
            &[("user", Some(""))],
            "producer_byte_rate",
            Some(1.0),
        ),
        (
            "group",
            &[("group", Some("carol"))],
            "producer_byte_rate",
            Some(1.0),
        ),
        ("removed", USER_AND_CLIENT_ID, "consumer_byte_rate", None),
        (
            "removed-again",
            USER_AND_CLIENT_ID,
            "consumer_byte_rate",
            None,
        ),
    ];
    for (label, entity, key, value) in alters {
        script.step_all_versions(label, |_| alter_quotas_request(entity, key, value));
    }
    script.step_all_versions("validate-only", |_| AlterClientQuotasRequest {
        validate_only: true,
        ..alter_quotas_request(USER_AND_CLIENT_ID, "x", Some(1.0))
    });
    script.step_all_versions("none", |_| AlterClientQuotasRequest::default());
    script.step_all_versions("everything", |_| describe_quotas_request(&[], false));
    script.step_all_versions("everything-strictly", |_| {
        describe_quotas_request(&[], true)
    });
    script.step_all_versions("one", |_| {
        describe_quotas_request(&[("user", 0, Some("carol"))], true)
    });
    script.step_all_versions("the-default", |_| {
        describe_quotas_request(&[("user", 1, None)], false)
    });
    script.step_all_versions("any-ip", |_| {
        describe_quotas_request(&[("ip", 2, None)], false)
    });
    script.step_all_versions("unknown-kind", |_| {
        describe_quotas_request(&[("group", 2, None)], false)
    });
    script.step_all_versions("no-kind", |_| {
        describe_quotas_request(&[("", 2, None)], false)
    });
    script.step_all_versions("unknown-match", |_| {
        describe_quotas_request(&[("user", 3, None)], false)
    });
    script.step_all_versions("nameless", |_| {
        describe_quotas_request(&[("user", 0, None)], false)
    });
    script.step_all_versions("named-default", |_| {
        describe_quotas_request(&[("user", 1, Some("carol"))], false)
    });
    script.step_all_versions("twice", |_| {
        describe_quotas_request(&[("user", 2, None), ("user", 2, None)], false)
    });
    script.step_all_versions("ip-and-user", |_| {
        describe_quotas_request(&[("ip", 2, None), ("user", 2, None)], false)
    });
}
