//! The registry's endpoints, used for routing and for the OpenAPI document.

use super::request::{JSON_MEDIA_TYPE, UNVERSIONED_MEDIA_TYPE, V1_MEDIA_TYPE};
use crate::openapi::{Endpoint, build_document as describe};
use serde_json::{Value as Json, json};

const MEDIA_TYPES: &[&str] = &[V1_MEDIA_TYPE, UNVERSIONED_MEDIA_TYPE, JSON_MEDIA_TYPE];
/// Query parameters that select versions or subjects.
const LIST_PARAMS: &[&str] = &["deleted:boolean", "deletedOnly:boolean", "offset:integer", "limit:integer"];
const SUBJECT_LIST_PARAMS: &[&str] =
    &["subjectPrefix", "deleted:boolean", "deletedOnly:boolean", "offset:integer", "limit:integer"];
const SCHEMA_LIST_PARAMS: &[&str] = &[
    "subjectPrefix",
    "latestOnly:boolean",
    "deleted:boolean",
    "deletedOnly:boolean",
    "ruleType",
    "offset:integer",
    "limit:integer",
];
const VERSION_PARAMS: &[&str] = &["deleted:boolean", "format"];
const BY_ID_PARAMS: &[&str] = &["subject", "deleted:boolean"];
const ASSOCIATION_PARAMS: &[&str] = &["resourceType", "associationType"];

const fn endpoint(method: &'static str, path: &'static str, summary: &'static str) -> Endpoint {
    Endpoint::new(method, path, summary)
}

/// All endpoints. Every path except that of a context itself is also served under `/contexts/{context}`.
#[rustfmt::skip] // one endpoint per line
pub(super) const ENDPOINTS: &[Endpoint] = &[
    endpoint("GET", "/", "Checks that the registry is running").response("Anything", MEDIA_TYPES),
    endpoint("GET", "/subjects", "Lists subjects").query(SUBJECT_LIST_PARAMS).response("Names", MEDIA_TYPES),
    endpoint("POST", "/subjects/{subject}", "Looks up a schema under a subject").query(&["normalize:boolean", "deleted:boolean"]).body("Schema", MEDIA_TYPES).response("Version", MEDIA_TYPES),
    endpoint("DELETE", "/subjects/{subject}", "Deletes a subject").query(&["permanent:boolean"]).response("Numbers", MEDIA_TYPES),
    endpoint("GET", "/subjects/{subject}/versions", "Lists the versions of a subject").query(LIST_PARAMS).response("Numbers", MEDIA_TYPES),
    endpoint("POST", "/subjects/{subject}/versions", "Registers a schema, or returns it if already registered").query(&["normalize:boolean"]).body("Schema", MEDIA_TYPES).response("Version", MEDIA_TYPES),
    endpoint("GET", "/subjects/{subject}/versions/{version}", "Shows a version, given its number or `latest`").query(VERSION_PARAMS).response("Version", MEDIA_TYPES),
    endpoint("DELETE", "/subjects/{subject}/versions/{version}", "Deletes a version").query(&["permanent:boolean"]).response("Number", MEDIA_TYPES),
    endpoint("GET", "/subjects/{subject}/versions/{version}/schema", "Shows only the schema text of a version").query(VERSION_PARAMS).response("Anything", MEDIA_TYPES),
    endpoint("GET", "/subjects/{subject}/versions/{version}/referencedby", "Lists the IDs of the schemas that reference a version").query(&["deleted:boolean"]).response("Numbers", MEDIA_TYPES),
    endpoint("POST", "/subjects/{subject}/versions/{version}/tags", "Tags a schema, creating a new version").body("Anything", MEDIA_TYPES).response("Version", MEDIA_TYPES),
    endpoint("GET", "/subjects/{subject}/metadata", "Shows the latest version with the given metadata properties").query(&["key", "value", "deleted:boolean", "format"]).response("Version", MEDIA_TYPES),
    endpoint("GET", "/schemas", "Lists all schemas").query(SCHEMA_LIST_PARAMS).response("Versions", MEDIA_TYPES),
    endpoint("GET", "/schemas/types", "Lists the supported schema types").response("Names", MEDIA_TYPES),
    endpoint("GET", "/schemas/ids/{id}", "Shows a schema by ID").query(&["subject", "format", "fetchMaxId:boolean"]).response("Version", MEDIA_TYPES),
    endpoint("GET", "/schemas/ids/{id}/schema", "Shows only the text of a schema by ID").query(&["subject", "format"]).response("Anything", MEDIA_TYPES),
    endpoint("GET", "/schemas/ids/{id}/subjects", "Lists the subjects that use a schema ID").query(BY_ID_PARAMS).response("Names", MEDIA_TYPES),
    endpoint("GET", "/schemas/ids/{id}/versions", "Lists the subject versions that use a schema ID").query(BY_ID_PARAMS).response("Versions", MEDIA_TYPES),
    endpoint("GET", "/schemas/guids/{guid}", "Shows a schema by GUID").query(&["format"]).response("Version", MEDIA_TYPES),
    endpoint("GET", "/schemas/guids/{guid}/ids", "Lists the schema IDs for a GUID, by context").response("Anything", MEDIA_TYPES),
    endpoint("GET", "/contexts", "Lists contexts").response("Names", MEDIA_TYPES),
    endpoint("DELETE", "/contexts/{context}", "Deletes a context that has no subjects"),
    endpoint("POST", "/compatibility/subjects/{subject}/versions", "Checks whether a schema is compatible as the subject's next version").query(&["verbose:boolean", "normalize:boolean"]).body("Schema", MEDIA_TYPES).response("Verdict", MEDIA_TYPES),
    endpoint("POST", "/compatibility/subjects/{subject}/versions/{version}", "Checks whether a schema is compatible with a specific version").query(&["verbose:boolean", "normalize:boolean"]).body("Schema", MEDIA_TYPES).response("Verdict", MEDIA_TYPES),
    endpoint("GET", "/config", "Shows the global config").query(&["defaultToGlobal:boolean"]).response("Config", MEDIA_TYPES),
    endpoint("PUT", "/config", "Sets the global config").body("Config", MEDIA_TYPES).response("Config", MEDIA_TYPES),
    endpoint("DELETE", "/config", "Resets the global config to its defaults").response("Config", MEDIA_TYPES),
    endpoint("GET", "/config/{subject}", "Shows a subject's config").query(&["defaultToGlobal:boolean"]).response("Config", MEDIA_TYPES),
    endpoint("PUT", "/config/{subject}", "Sets a subject's config").body("Config", MEDIA_TYPES).response("Config", MEDIA_TYPES),
    endpoint("DELETE", "/config/{subject}", "Reverts a subject to the global config").response("Config", MEDIA_TYPES),
    endpoint("GET", "/mode", "Shows the global mode").query(&["defaultToGlobal:boolean"]).response("Mode", MEDIA_TYPES),
    endpoint("PUT", "/mode", "Sets the global mode").query(&["force:boolean"]).body("Mode", MEDIA_TYPES).response("Mode", MEDIA_TYPES),
    endpoint("DELETE", "/mode", "Resets the global mode to READWRITE").response("Mode", MEDIA_TYPES),
    endpoint("GET", "/mode/{subject}", "Shows the mode of a subject").query(&["defaultToGlobal:boolean"]).response("Mode", MEDIA_TYPES),
    endpoint("PUT", "/mode/{subject}", "Sets the mode of a subject").query(&["force:boolean"]).body("Mode", MEDIA_TYPES).response("Mode", MEDIA_TYPES),
    endpoint("DELETE", "/mode/{subject}", "Reverts a subject to the global mode").response("Mode", MEDIA_TYPES),
    endpoint("POST", "/associations", "Associates subjects with a topic").body("Associations", MEDIA_TYPES).response("Associations", MEDIA_TYPES),
    endpoint("PUT", "/associations", "Associates subjects with a topic").body("Associations", MEDIA_TYPES).response("Associations", MEDIA_TYPES),
    endpoint("GET", "/associations/subjects/{subject}", "Lists a subject's associations").query(ASSOCIATION_PARAMS).response("Anything", MEDIA_TYPES),
    endpoint("GET", "/associations/resources/{resource}", "Lists the subjects associated with a topic, by topic ID").query(ASSOCIATION_PARAMS).response("Anything", MEDIA_TYPES),
    endpoint("DELETE", "/associations/resources/{resource}", "Deletes a topic's subject associations").query(ASSOCIATION_PARAMS),
    endpoint("GET", "/associations/resources/{namespace}/{name}", "Lists the subjects associated with a topic").query(ASSOCIATION_PARAMS).response("Anything", MEDIA_TYPES),
    endpoint("GET", "/v1/metadata/id", "Shows the cluster IDs").response("Anything", MEDIA_TYPES),
    endpoint("GET", "/v1/metadata/deployment", "Shows deployment attributes (always empty)").response("Anything", MEDIA_TYPES),
    endpoint("GET", "/openapi.json", "Shows this document").response("Anything", MEDIA_TYPES),
];

pub(super) fn openapi_document() -> Json {
    let text = || json!({"type": "string"});
    let number = || json!({"type": "integer"});
    let flag = || json!({"type": "boolean"});
    let object = |fields: Json| json!({"type": "object", "properties": fields});
    let list = |item: &str| json!({"type": "array", "items": {"$ref": format!("#/components/schemas/{item}")}});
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
    describe("Thalweg schema registry", description, ENDPOINTS, &schemas)
}
