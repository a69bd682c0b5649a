//! The registry's endpoints, used for routing and for the OpenAPI document.

use super::request::{JSON, OLDER, V1};
use crate::openapi::{Call, document as describe};
use serde_json::{Value as Json, json};

const TYPES: &[&str] = &[V1, OLDER, JSON];
/// Query parameters that select versions or subjects.
const SELECTION: &[&str] = &["deleted:boolean", "deletedOnly:boolean", "offset:integer", "limit:integer"];
const SUBJECTS: &[&str] =
    &["subjectPrefix", "deleted:boolean", "deletedOnly:boolean", "offset:integer", "limit:integer"];
const SCHEMAS: &[&str] = &[
    "subjectPrefix",
    "latestOnly:boolean",
    "deleted:boolean",
    "deletedOnly:boolean",
    "ruleType",
    "offset:integer",
    "limit:integer",
];
const ONE: &[&str] = &["deleted:boolean", "format"];
const OF_ID: &[&str] = &["subject", "deleted:boolean"];
const ASSOCIATIONS: &[&str] = &["resourceType", "associationType"];

const fn call(method: &'static str, path: &'static str, summary: &'static str) -> Call {
    Call::new(method, path, summary)
}

/// All endpoints. Every path except that of a context itself is also served under `/contexts/{context}`.
#[rustfmt::skip] // one line a call
pub(super) const CALLS: &[Call] = &[
    call("GET", "/", "Checks that the registry is running").answer("Anything", TYPES),
    call("GET", "/subjects", "Lists subjects").query(SUBJECTS).answer("Names", TYPES),
    call("POST", "/subjects/{subject}", "Looks up a schema under a subject").query(&["normalize:boolean", "deleted:boolean"]).body("Schema", TYPES).answer("Version", TYPES),
    call("DELETE", "/subjects/{subject}", "Deletes a subject").query(&["permanent:boolean"]).answer("Numbers", TYPES),
    call("GET", "/subjects/{subject}/versions", "Lists the versions of a subject").query(SELECTION).answer("Numbers", TYPES),
    call("POST", "/subjects/{subject}/versions", "Registers a schema, or returns it if already registered").query(&["normalize:boolean"]).body("Schema", TYPES).answer("Version", TYPES),
    call("GET", "/subjects/{subject}/versions/{version}", "Shows a version, given its number or `latest`").query(ONE).answer("Version", TYPES),
    call("DELETE", "/subjects/{subject}/versions/{version}", "Deletes a version").query(&["permanent:boolean"]).answer("Number", TYPES),
    call("GET", "/subjects/{subject}/versions/{version}/schema", "Shows only the schema text of a version").query(ONE).answer("Anything", TYPES),
    call("GET", "/subjects/{subject}/versions/{version}/referencedby", "Lists the IDs of the schemas that reference a version").query(&["deleted:boolean"]).answer("Numbers", TYPES),
    call("POST", "/subjects/{subject}/versions/{version}/tags", "Tags a schema, creating a new version").body("Anything", TYPES).answer("Version", TYPES),
    call("GET", "/subjects/{subject}/metadata", "Shows the latest version with the given metadata properties").query(&["key", "value", "deleted:boolean", "format"]).answer("Version", TYPES),
    call("GET", "/schemas", "Lists all schemas").query(SCHEMAS).answer("Versions", TYPES),
    call("GET", "/schemas/types", "Lists the supported schema types").answer("Names", TYPES),
    call("GET", "/schemas/ids/{id}", "Shows a schema by ID").query(&["subject", "format", "fetchMaxId:boolean"]).answer("Version", TYPES),
    call("GET", "/schemas/ids/{id}/schema", "Shows only the text of a schema by ID").query(&["subject", "format"]).answer("Anything", TYPES),
    call("GET", "/schemas/ids/{id}/subjects", "Lists the subjects that use a schema ID").query(OF_ID).answer("Names", TYPES),
    call("GET", "/schemas/ids/{id}/versions", "Lists the subject versions that use a schema ID").query(OF_ID).answer("Versions", TYPES),
    call("GET", "/schemas/guids/{guid}", "Shows a schema by GUID").query(&["format"]).answer("Version", TYPES),
    call("GET", "/schemas/guids/{guid}/ids", "Lists the schema IDs for a GUID, by context").answer("Anything", TYPES),
    call("GET", "/contexts", "Lists contexts").answer("Names", TYPES),
    call("DELETE", "/contexts/{context}", "Deletes a context that has no subjects"),
    call("POST", "/compatibility/subjects/{subject}/versions", "Checks whether a schema is compatible as the subject's next version").query(&["verbose:boolean", "normalize:boolean"]).body("Schema", TYPES).answer("Verdict", TYPES),
    call("POST", "/compatibility/subjects/{subject}/versions/{version}", "Checks whether a schema is compatible with a specific version").query(&["verbose:boolean", "normalize:boolean"]).body("Schema", TYPES).answer("Verdict", TYPES),
    call("GET", "/config", "Shows the global config").query(&["defaultToGlobal:boolean"]).answer("Config", TYPES),
    call("PUT", "/config", "Sets the global config").body("Config", TYPES).answer("Config", TYPES),
    call("DELETE", "/config", "Resets the global config to its defaults").answer("Config", TYPES),
    call("GET", "/config/{subject}", "Shows a subject's config").query(&["defaultToGlobal:boolean"]).answer("Config", TYPES),
    call("PUT", "/config/{subject}", "Sets a subject's config").body("Config", TYPES).answer("Config", TYPES),
    call("DELETE", "/config/{subject}", "Reverts a subject to the global config").answer("Config", TYPES),
    call("GET", "/mode", "Shows the global mode").query(&["defaultToGlobal:boolean"]).answer("Mode", TYPES),
    call("PUT", "/mode", "Sets the global mode").query(&["force:boolean"]).body("Mode", TYPES).answer("Mode", TYPES),
    call("DELETE", "/mode", "Resets the global mode to READWRITE").answer("Mode", TYPES),
    call("GET", "/mode/{subject}", "Shows the mode of a subject").query(&["defaultToGlobal:boolean"]).answer("Mode", TYPES),
    call("PUT", "/mode/{subject}", "Sets the mode of a subject").query(&["force:boolean"]).body("Mode", TYPES).answer("Mode", TYPES),
    call("DELETE", "/mode/{subject}", "Reverts a subject to the global mode").answer("Mode", TYPES),
    call("POST", "/associations", "Associates subjects with a topic").body("Associations", TYPES).answer("Associations", TYPES),
    call("PUT", "/associations", "Associates subjects with a topic").body("Associations", TYPES).answer("Associations", TYPES),
    call("GET", "/associations/subjects/{subject}", "Lists a subject's associations").query(ASSOCIATIONS).answer("Anything", TYPES),
    call("GET", "/associations/resources/{resource}", "Lists the subjects associated with a topic, by topic ID").query(ASSOCIATIONS).answer("Anything", TYPES),
    call("DELETE", "/associations/resources/{resource}", "Deletes a topic's subject associations").query(ASSOCIATIONS),
    call("GET", "/associations/resources/{namespace}/{name}", "Lists the subjects associated with a topic").query(ASSOCIATIONS).answer("Anything", TYPES),
    call("GET", "/v1/metadata/id", "Shows the cluster IDs").answer("Anything", TYPES),
    call("GET", "/v1/metadata/deployment", "Shows deployment attributes (always empty)").answer("Anything", TYPES),
    call("GET", "/openapi.json", "Shows this document").answer("Anything", TYPES),
];

pub(super) fn document() -> Json {
    let text = || json!({"type": "string"});
    let number = || json!({"type": "integer"});
    let flag = || json!({"type": "boolean"});
    let object = |fields: Json| json!({"type": "object", "properties": fields});
    let list = |of: &str| json!({"type": "array", "items": {"$ref": format!("#/components/schemas/{of}")}});
    let references =
        json!({"type": "array", "items": object(json!({"name": text(), "subject": text(), "version": number()}))});
    let schemas = json!({
        "Anything": {},
        "Name": text(),
        "Names": list("Name"),
        "Number": number(),
        "Numbers": list("Number"),
        "Schema": object(json!({
            "schema": text(), "schemaType": {"type": "string", "enum": ["AVRO", "JSON", "PROTOBUF"]}, "references": references,
            "metadata": {"type": "object"}, "id": number(), "version": number(),
        })),
        "Version": object(json!({
            "subject": text(), "version": number(), "id": number(), "guid": text(), "schemaType": text(), "schema": text(),
            "references": references, "metadata": {"type": "object"}, "ts": number(), "deleted": flag(),
        })),
        "Versions": list("Version"),
        "Verdict": object(json!({"is_compatible": flag(), "messages": list("Name")})),
        "Config": object(json!({"compatibility": text(), "compatibilityLevel": text(), "normalize": flag(), "alias": text()})),
        "Mode": object(json!({"mode": text()})),
        "Associations": object(json!({
            "resourceName": text(), "resourceNamespace": text(), "resourceId": text(), "resourceType": text(),
            "associations": {"type": "array", "items": {"type": "object"}},
        })),
        "Error": object(json!({"error_code": number(), "message": text()})),
    });
    let description = "The Confluent Schema Registry API. Each path is also available under /contexts/{context}, for the subjects \
         of that context.";
    describe("Thalweg schema registry", description, CALLS, &schemas)
}
