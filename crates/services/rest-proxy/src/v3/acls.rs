//! v3 ACL endpoints. An ACL has no ID, so its URL is a search that matches only that ACL.

use super::{Call, Routed};
use crate::reply::{Failure, Reply};
use authorizer::{Acl, Filter, Operation, Pattern, PatternFilter, Permission, ResourceType};
use schema_formats::rest::{decoded, encoded};
use serde_json::{Value, json};

/// The attributes of an ACL.
const PARTS: [&str; 7] =
    ["resource_type", "resource_name", "pattern_type", "principal", "host", "operation", "permission"];

impl Call<'_> {
    pub(super) async fn acls(&self) -> Routed {
        let admin = &self.proxy.admin;
        match self.method {
            "GET" => {
                let acls = admin.acls(&filter(&self.asked()?)?).await?;
                let query = if self.query.is_empty() { String::new() } else { format!("?{}", self.query) };
                let path = self.path(&format!("/acls{query}"));
                Ok(Reply::ok(self.list("KafkaAclList", &path, acls.iter().map(|acl| self.acl(acl)).collect())))
            }
            "POST" => {
                admin.create_acls(&[self.new_acl()?]).await?;
                Ok(Reply { status: 201, ..Reply::done() })
            }
            "DELETE" => {
                let asked = self.asked()?;
                if asked.is_empty() {
                    return Err(Failure::new(400, "specify at least one attribute to select the ACLs to delete"));
                }
                let deleted = admin.delete_acls(&filter(&asked)?).await?;
                Ok(Reply::ok(json!({"data": deleted.iter().map(|acl| self.acl(acl)).collect::<Vec<_>>()})))
            }
            _ => Err(Failure::wrong_method()),
        }
    }

    /// Parses the ACL attributes in the query string.
    fn asked(&self) -> Result<Vec<(&'static str, String)>, Failure> {
        let pair = |part: &str| {
            let (name, value) = part.split_once('=').unwrap_or((part, ""));
            let name = PARTS.into_iter().find(|known| *known == name);
            let name = name.ok_or_else(|| {
                Failure::new(400, format!("unknown ACL attribute; expected one of {}", PARTS.join(", ")))
            })?;
            Ok((name, decoded(&value.replace('+', " "))))
        };
        self.query.split('&').filter(|part| !part.is_empty()).map(pair).collect()
    }

    fn new_acl(&self) -> Result<Acl, Failure> {
        let body = self.json(&PARTS)?;
        let text = |name: &str| {
            let found = body.get(name).and_then(Value::as_str).filter(|text| !text.is_empty());
            found.ok_or_else(|| Failure::new(400, format!("{name} is missing")))
        };
        Ok(Acl {
            kind: word(ResourceType::ALL, text("resource_type")?, ResourceType::name)?,
            name: text("resource_name")?.into(),
            pattern: word(Pattern::ALL, text("pattern_type")?, Pattern::name)?,
            principal: text("principal")?.into(),
            host: text("host")?.into(),
            operation: word(Operation::ALL, text("operation")?, Operation::name)?,
            permission: word(Permission::ALL, text("permission")?, Permission::name)?,
        })
    }

    fn acl(&self, acl: &Acl) -> Value {
        let Acl { kind, name, pattern, principal, host, operation, permission } = acl;
        let values = [kind.name(), &**name, pattern.name(), &**principal, &**host, operation.name(), permission.name()];
        let pairs = PARTS.iter().zip(values).map(|(name, value)| format!("{name}={}", encoded(value)));
        let address = format!("{}{}?{}", self.base, self.path("/acls"), pairs.collect::<Vec<_>>().join("&"));
        let mut json = json!({"kind": "KafkaAcl", "metadata": {"self": address}, "cluster_id": self.proxy.cluster()});
        PARTS.iter().zip(values).for_each(|(name, value)| json[*name] = json!(value));
        json
    }
}

fn filter(asked: &[(&'static str, String)]) -> Result<Filter, Failure> {
    let mut filter = Filter::EVERYTHING;
    for (name, value) in asked {
        // `ANY` is Kafka's wildcard filter value.
        if value == "ANY" {
            continue;
        }
        match *name {
            "resource_type" => filter.kind = Some(word(ResourceType::ALL, value, ResourceType::name)?),
            "resource_name" => filter.name = Some(value.as_str().into()),
            "pattern_type" if value == "MATCH" => filter.pattern = PatternFilter::Match,
            "pattern_type" => filter.pattern = PatternFilter::Only(word(Pattern::ALL, value, Pattern::name)?),
            "principal" => filter.principal = Some(value.as_str().into()),
            "host" => filter.host = Some(value.as_str().into()),
            "operation" => filter.operation = Some(word(Operation::ALL, value, Operation::name)?),
            _ => filter.permission = Some(word(Permission::ALL, value, Permission::name)?),
        }
    }
    Ok(filter)
}

fn word<T: Copy>(all: &[T], text: &str, name: fn(T) -> &'static str) -> Result<T, Failure> {
    all.iter().copied().find(|one| name(*one).eq_ignore_ascii_case(text)).ok_or_else(|| {
        let known: Vec<&str> = all.iter().map(|one| name(*one)).collect();
        Failure::new(400, format!("{text} is none of {}", known.join(", ")))
    })
}
