//! v3 ACL endpoints. An ACL has no ID, so the URL that identifies an ACL is a search URL whose filter matches only that
//! ACL.

use super::{HandlerResult, V3Request};
use crate::reply::{ProxyError, Reply};
use authorizer::{Acl, AclFilter, Operation, PatternFilter, PatternType, Permission, ResourceType};
use schema_formats::rest::{percent_decode, percent_encode};
use serde_json::{Value, json};

/// The attributes of an ACL.
const ACL_ATTRIBUTES: [&str; 7] = [
    "resource_type",
    "resource_name",
    "pattern_type",
    "principal",
    "host",
    "operation",
    "permission",
];

impl V3Request {
    pub(crate) async fn list_acls(self) -> HandlerResult {
        let filter = parse_acl_filter(&self.parse_acl_query()?)?;
        let acls = self.proxy.admin.acls(&filter).await?;

        let path = match self.http.query() {
            "" => "/acls".to_owned(),
            query => format!("/acls?{query}"),
        };
        let acls = acls.iter().map(|acl| self.acl_json(acl));
        Ok(self.list_reply("KafkaAclList", &path, acls))
    }

    pub(crate) async fn create_acl(self) -> HandlerResult {
        self.proxy.admin.create_acls(&[self.new_acl()?]).await?;

        Ok(Reply {
            status: 201,
            ..Reply::no_content()
        })
    }

    pub(crate) async fn delete_acls(self) -> HandlerResult {
        let attributes = self.parse_acl_query()?;
        if attributes.is_empty() {
            return Err(ProxyError::new(
                400,
                "specify at least one attribute to select the ACLs to delete",
            ));
        }

        let filter = parse_acl_filter(&attributes)?;
        let deleted = self.proxy.admin.delete_acls(&filter).await?;

        let deleted: Vec<Value> = deleted.iter().map(|acl| self.acl_json(acl)).collect();
        Ok(Reply::ok(json!({"data": deleted})))
    }

    /// Parses the ACL attributes in the query string.
    fn parse_acl_query(&self) -> Result<Vec<(&'static str, String)>, ProxyError> {
        let mut attributes = Vec::new();

        for part in self.http.query().split('&').filter(|part| !part.is_empty()) {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            let Some(name) = ACL_ATTRIBUTES
                .into_iter()
                .find(|attribute| *attribute == name)
            else {
                let expected = ACL_ATTRIBUTES.join(", ");
                let message = format!("unknown ACL attribute; expected one of {expected}");
                return Err(ProxyError::new(400, message));
            };

            attributes.push((name, percent_decode(&value.replace('+', " "))));
        }

        Ok(attributes)
    }

    fn new_acl(&self) -> Result<Acl, ProxyError> {
        let body = self.parse_json_body(&ACL_ATTRIBUTES)?;
        let text = |name: &str| match body[name].as_str() {
            Some(text) if !text.is_empty() => Ok(text),
            _ => Err(ProxyError::new(400, format!("{name} is missing"))),
        };

        Ok(Acl {
            resource_type: find_by_name(
                ResourceType::ALL,
                text("resource_type")?,
                ResourceType::name,
            )?,
            name: text("resource_name")?.into(),
            pattern: find_by_name(PatternType::ALL, text("pattern_type")?, PatternType::name)?,
            principal: text("principal")?.into(),
            host: text("host")?.into(),
            operation: find_by_name(Operation::ALL, text("operation")?, Operation::name)?,
            permission: find_by_name(Permission::ALL, text("permission")?, Permission::name)?,
        })
    }

    fn acl_json(&self, acl: &Acl) -> Value {
        // These are in the order of `ACL_ATTRIBUTES`.
        let values = [
            acl.resource_type.name(),
            &*acl.name,
            acl.pattern.name(),
            &*acl.principal,
            &*acl.host,
            acl.operation.name(),
            acl.permission.name(),
        ];
        let attributes = || ACL_ATTRIBUTES.into_iter().zip(values);

        let query: Vec<String> = attributes()
            .map(|(name, value)| format!("{name}={}", percent_encode(value)))
            .collect();
        let url = format!(
            "{}{}?{}",
            self.base,
            self.cluster_path("/acls"),
            query.join("&")
        );

        let mut json = json!({"kind": "KafkaAcl", "metadata": {"self": url}, "cluster_id": self.proxy.cluster_id()});
        for (name, value) in attributes() {
            json[name] = json!(value);
        }
        json
    }
}

fn parse_acl_filter(attributes: &[(&'static str, String)]) -> Result<AclFilter, ProxyError> {
    let mut filter = AclFilter::MATCH_ALL;

    for (name, value) in attributes {
        // `ANY` is the wildcard of Kafka's enums. In free text it is a name like any other, such as that of a topic.
        let is_free_text = matches!(*name, "resource_name" | "principal" | "host");
        if value == "ANY" && !is_free_text {
            continue;
        }

        match *name {
            "resource_type" => {
                filter.resource_type =
                    Some(find_by_name(ResourceType::ALL, value, ResourceType::name)?)
            }
            "resource_name" => filter.name = Some(value.as_str().into()),
            "pattern_type" if value == "MATCH" => filter.pattern = PatternFilter::Match,
            "pattern_type" => {
                filter.pattern =
                    PatternFilter::Exact(find_by_name(PatternType::ALL, value, PatternType::name)?)
            }
            "principal" => filter.principal = Some(value.as_str().into()),
            "host" => filter.host = Some(value.as_str().into()),
            "operation" => {
                filter.operation = Some(find_by_name(Operation::ALL, value, Operation::name)?)
            }
            _ => filter.permission = Some(find_by_name(Permission::ALL, value, Permission::name)?),
        }
    }

    Ok(filter)
}

fn find_by_name<T: Copy>(
    all: &[T],
    text: &str,
    name: fn(T) -> &'static str,
) -> Result<T, ProxyError> {
    if let Some(choice) = all
        .iter()
        .find(|choice| name(**choice).eq_ignore_ascii_case(text))
    {
        return Ok(*choice);
    }

    let names: Vec<&str> = all.iter().copied().map(name).collect();
    let message = format!("invalid value {text}: expected one of {}", names.join(", "));
    Err(ProxyError::new(400, message))
}

#[cfg(test)]
mod tests {
    use super::parse_acl_filter;

    #[test]
    fn resource_named_any_is_not_a_wildcard() {
        let attributes = [
            ("resource_name", "ANY".to_owned()),
            ("operation", "ANY".to_owned()),
        ];

        let Ok(filter) = parse_acl_filter(&attributes) else {
            panic!("the filter should be valid");
        };

        assert_eq!(filter.name.as_deref(), Some("ANY"));
        assert!(filter.operation.is_none());
    }
}
