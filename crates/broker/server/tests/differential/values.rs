//! Tests every topic config, group config and dynamic broker config with values at and beyond each bound.
//!
//! All requests are validate-only, so they do not affect the rest of the test.

use crate::configs::{
    BROKER_RESOURCE, GROUP_RESOURCE, OP_SET, TOPIC_RESOURCE, incremental_alter_request,
};
use crate::script::RequestScript;
use config::{
    ConfigDef, ConfigSupport, ConfigType, DynamicUpdateMode, group_rows, node_rows, topic_rows,
};
use protocol::messages::incremental_alter_configs_request::IncrementalAlterConfigsRequest;
use types::ErrorCode;

const INTEGER_VALUES: &[&str] = &[
    "",
    "x",
    "1.5",
    "-3",
    "-2",
    "-1",
    "0",
    "1",
    "2",
    "9",
    "10",
    "13",
    "14",
    "17",
    "18",
    "22",
    "23",
    "99",
    "100",
    "1023",
    "1024",
    "1048575",
    "1048576",
    "2147483647",
    "2147483648",
    "9223372036854775807",
    "9223372036854775808",
    " 7 ",
];
const FLOAT_VALUES: &[&str] = &["", "x", "-0.1", "0", "0.5", "1", "1.1", "NaN"];
const STRING_VALUES: &[&str] = &[
    "",
    " ",
    "x",
    "true",
    "TRUE",
    "yes",
    "delete",
    "compact",
    "Compact",
    "delete,compact",
    "compact,compact",
    "delete,",
    "none",
    "producer",
    "uncompressed",
    "gzip",
    "GZIP",
    "lz4",
    "CreateTime",
    "createtime",
    "LogAppendTime",
    "latest",
    "earliest",
    "by_duration:PT1H",
    "by_duration:x",
    "by_duration:-PT1H",
    "read_committed",
    "*",
    "0:1,1:1",
    "0:x",
];

pub(crate) fn config_value_steps(script: &mut RequestScript) {
    script.create_topic("valued", 1, &[]);
    // Skip configs with the `thalweg.` prefix, because Kafka does not have them.
    let is_kafkas = |row: &&ConfigDef| !row.name.starts_with("thalweg.");
    for row in topic_rows().iter().filter(is_kafkas) {
        try_config_values(script, "topic", TOPIC_RESOURCE, "valued", row);
    }
    // Skip `share.key.order.enable`, because Kafka does not have that config.
    for row in group_rows()
        .iter()
        .filter(|row| row.name != "share.key.order.enable")
    {
        try_config_values(script, "group", GROUP_RESOURCE, "valued", row);
    }
    // Skip the unsupported security-related configs, because Thalweg rejects them whatever their value. All other
    // dynamic configs are validated as in Kafka.
    let dynamic = |row: &&ConfigDef| {
        row.update == DynamicUpdateMode::ClusterWide && row.support != ConfigSupport::UnsafeToIgnore
    };
    for row in node_rows().iter().filter(dynamic).filter(is_kafkas) {
        try_config_values(script, "broker", BROKER_RESOURCE, "", row);
    }
}

fn try_config_values(
    script: &mut RequestScript,
    label: &str,
    kind: i8,
    name: &str,
    row: &ConfigDef,
) {
    let values = match row.config_type {
        ConfigType::Int | ConfigType::Short | ConfigType::Long => INTEGER_VALUES,
        ConfigType::Double => FLOAT_VALUES,
        ConfigType::Boolean
        | ConfigType::String
        | ConfigType::List
        | ConfigType::Class
        | ConfigType::Password => STRING_VALUES,
    };
    let mut rejected: Vec<String> = Vec::new();
    for value in values {
        let request = IncrementalAlterConfigsRequest {
            validate_only: true,
            ..incremental_alter_request(kind, name, &[(row.name, OP_SET, Some(value))])
        };
        let code = script.send_unrecorded(1, &request, |response| response.responses[0].error_code);
        if code != 0 {
            let code =
                ErrorCode::from_code(code).map_or(format!("{code}"), |code| format!("{code:?}"));
            rejected.push(format!("{value:?}={code}"));
        }
    }
    script.record_response_line::<IncrementalAlterConfigsRequest<'_>>(
        &format!("values.{label}.{}", row.name),
        1,
        format!("refuses {}", rejected.join(" ")),
    );
}
