//! Parses the config changes in a v3 request body.

use crate::reply::{ProxyError, check_known_fields, scalar_to_string};
use serde_json::Value;
use std::collections::BTreeMap;

/// Parses config changes. `None` resets a config to its default.
pub(super) fn parse_config_changes(
    list: Option<&Value>,
) -> Result<BTreeMap<String, Option<String>>, ProxyError> {
    match list {
        None | Some(Value::Null) => Ok(BTreeMap::new()),
        Some(Value::Array(list)) => list.iter().map(parse_config_change).collect(),
        Some(_) => Err(ProxyError::new(400, "configs must be a list")),
    }
}

fn parse_config_change(change: &Value) -> Result<(String, Option<String>), ProxyError> {
    check_known_fields(change, &["name", "value", "operation"])?;
    let Some(name) = change["name"].as_str() else {
        return Err(ProxyError::new(400, "a config entry is missing its name"));
    };

    let value = match scalar_to_string(&change["operation"]).as_deref() {
        None | Some("SET") => scalar_to_string(&change["value"]),
        Some("DELETE") => None,
        Some(other) => {
            return Err(ProxyError::new(
                400,
                format!("invalid operation {other}: expected SET or DELETE"),
            ));
        }
    };
    Ok((name.to_owned(), value))
}
