//! The registry's endpoints, used for routing and for the OpenAPI document.

use super::request::{JSON_MEDIA_TYPE, UNVERSIONED_MEDIA_TYPE, V1_MEDIA_TYPE};
use crate::openapi::{Endpoint, build_document as describe};
use serde_json::{Value as Json, json};

const MEDIA_TYPES: &[&str] = &[V1_MEDIA_TYPE, UNVERSIONED_MEDIA_TYPE, JSON_MEDIA_TYPE];
/// Query parameters that select versions or subjects.
const LIST_PARAMS: &[&str] = &[
    "deleted:boolean",
    "deletedOnly:boolean",
    "offset:integer",
    "limit:integer",
];
const SUBJECT_LIST_PARAMS: &[&str] = &[
    "subjectPrefix",
    "deleted:boolean",
    "deletedOnly:boolean",
    "offset:integer",
    "limit:integer",
];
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

/// All endpoints. Each one is also served with the path prefix `/contexts/{context}`, except for the endpoint that
/// addresses a context itself.
#[rustfmt::skip] // one endpoint per line
pub(super) const ENDPOINTS: &[Endpoint] = &[
    endpoint("GET", "/", "Checks that the registry is running").with_response("Anything", MEDIA_TYPES),
    endpoint("GET", "/subjects", "Lists subjects").with_query_params(SUBJECT_LIST_PARAMS).with_response("Names", MEDIA_TYPES),
    endpoint("POST", "/subjects/{subject}", "Looks up a schema under a subject").with_query_params(&["normalize:boolean", "deleted:boolean"]).with_request_body("Schema", MEDIA_TYPES).with_response("Version", MEDIA_TYPES),
    endpoint("DELETE", "/subjects/{subject}", "Deletes a subject").with_query_params(&["permanent:boolean"]).with_response("Numbers", MEDIA_TYPES),
    endpoint("GET", "/subjects/{subject}/versions", "Lists the versions of a subject").with_query_params(LIST_PARAMS).with_response("Numbers", MEDIA_TYPES),
    endpoint("POST", "/subjects/{subject}/versions", "Registers a schema, or returns it if already registered").with_query_params(&["normalize:boolean"]).with_request_body("Schema", MEDIA_TYPES).with_response("Version", MEDIA_TYPES),
    endpoint("GET", "/subjects/{subject}/versions/{version}", "Shows a version, given its number or `latest`").with_query_params(VERSION_PARAMS).with_response("Version", MEDIA_TYPES),
    endpoint("DELETE", "/subjects/{subject}/versions/{version}", "Deletes a version").with_query_params(&["permanent:boolean"]).with_response("Number", MEDIA_TYPES),
    endpoint("GET", "/subjects/{subject}/versions/{version}/schema", "Shows only the schema text of a version").with_query_params(VERSION_PARAMS).with_response("Anything", MEDIA_TYPES),
    endpoint("GET", "/subjects/{subject}/versions/{version}/referencedby", "Lists the IDs of the schemas that reference a version").with_query_params(&["deleted:boolean"]).with_response("Numbers", MEDIA_TYPES),
    endpoint("POST", "/subjects/{subject}/versions/{version}/tags", "Tags a schema, creating a new version").with_request_body("Anything", MEDIA_TYPES).with_response("Version", MEDIA_TYPES),
    endpoint("GET", "/subjects/{subject}/metadata", "Shows the latest version with the given metadata properties").with_query_params(&["key", "value", "deleted:boolean", "format"]).with_response("Version", MEDIA_TYPES),
    endpoint("GET", "/schemas", "Lists all schemas").with_query_params(SCHEMA_LIST_PARAMS).with_response("Versions", MEDIA_TYPES),
    endpoint("GET", "/schemas/types", "Lists the supported schema types").with_response("Names", MEDIA_TYPES),
    endpoint("GET", "/schemas/ids/{id}", "Shows a schema by ID").with_query_params(&["subject", "format", "fetchMaxId:boolean"]).with_response("Version", MEDIA_TYPES),
    endpoint("GET", "/schemas/ids/{id}/schema", "Shows only the text of a schema by ID").with_query_params(&["subject", "format"]).with_response("Anything", MEDIA_TYPES),
    endpoint("GET", "/schemas/ids/{id}/subjects", "Lists the subjects that use a schema ID").with_query_params(BY_ID_PARAMS).with_response("Names", MEDIA_TYPES),
    endpoint("GET", "/schemas/ids/{id}/versions", "Lists the subject versions that use a schema ID").with_query_params(BY_ID_PARAMS).with_response("Versions", MEDIA_TYPES),
    endpoint("GET", "/schemas/guids/{guid}", "Shows a schema by GUID").with_query_params(&["format"]).with_response("Version", MEDIA_TYPES),
    endpoint("GET", "/schemas/guids/{guid}/ids", "Lists the schema IDs for a GUID, by context").with_response("Anything", MEDIA_TYPES),
    endpoint("GET", "/contexts", "Lists contexts").with_response("Names", MEDIA_TYPES),
    endpoint("DELETE", "/contexts/{context}", "Deletes a context that has no subjects"),
    endpoint("POST", "/compatibility/subjects/{subject}/versions", "Checks whether a schema is compatible as the subject's next version").with_query_params(&["verbose:boolean", "normalize:boolean"]).with_request_body("Schema", MEDIA_TYPES).with_response("Verdict", MEDIA_TYPES),
    endpoint("POST", "/compatibility/subjects/{subject}/versions/{version}", "Checks whether a schema is compatible with a specific version").with_query_params(&["verbose:boolean", "normalize:boolean"]).with_request_body("Schema", MEDIA_TYPES).with_response("Verdict", MEDIA_TYPES),
    endpoint("GET", "/config", "Shows the global config").with_query_params(&["defaultToGlobal:boolean"]).with_response("Config", MEDIA_TYPES),
    endpoint("PUT", "/config", "Sets the global config").with_request_body("Config", MEDIA_TYPES).with_response("Config", MEDIA_TYPES),
    endpoint("DELETE", "/config", "Resets the global config to its defaults").with_response("Config", MEDIA_TYPES),
    endpoint("GET", "/config/{subject}", "Shows a subject's config").with_query_params(&["defaultToGlobal:boolean"]).with_response("Config", MEDIA_TYPES),
    endpoint("PUT", "/config/{subject}", "Sets a subject's config").with_request_body("Config", MEDIA_TYPES).with_response("Config", MEDIA_TYPES),
    endpoint("DELETE", "/config/{subject}", "Reverts a subject to the global config").with_response("Config", MEDIA_TYPES),
    endpoint("GET", "/mode", "Shows the global mode").with_query_params(&["defaultToGlobal:boolean"]).with_response("Mode", MEDIA_TYPES),
    endpoint("PUT", "/mode", "Sets the global mode").with_query_params(&["force:boolean"]).with_request_body("Mode", MEDIA_TYPES).with_response("Mode", MEDIA_TYPES),
    endpoint("DELETE", "/mode", "Resets the global mode to READWRITE").with_response("Mode", MEDIA_TYPES),
    endpoint("GET", "/mode/{subject}", "Shows the mode of a subject").with_query_params(&["defaultToGlobal:boolean"]).with_response("Mode", MEDIA_TYPES),
    endpoint("PUT", "/mode/{subject}", "Sets the mode of a subject").with_query_params(&["force:boolean"]).with_request_body("Mode", MEDIA_TYPES).with_response("Mode", MEDIA_TYPES),
    endpoint("DELETE", "/mode/{subject}", "Reverts a subject to the global mode").with_response("Mode", MEDIA_TYPES),
    endpoint("POST", "/associations", "Associates subjects with a topic").with_request_body("Associations", MEDIA_TYPES).with_response("Associations", MEDIA_TYPES),
    endpoint("PUT", "/associations", "Associates subjects with a topic").with_request_body("Associations", MEDIA_TYPES).with_response("Associations", MEDIA_TYPES),
    endpoint("GET", "/associations/subjects/{subject}", "Lists a subject's associations").with_query_params(ASSOCIATION_PARAMS).with_response("Anything", MEDIA_TYPES),
    endpoint("GET", "/associations/resources/{resource}", "Lists the subjects associated with a topic, by topic ID").with_query_params(ASSOCIATION_PARAMS).with_response("Anything", MEDIA_TYPES),
    endpoint("DELETE", "/associations/resources/{resource}", "Deletes a topic's subject associations").with_query_params(ASSOCIATION_PARAMS),
    endpoint("GET", "/associations/resources/{namespace}/{name}", "Lists the subjects associated with a topic").with_query_params(ASSOCIATION_PARAMS).with_response("Anything", MEDIA_TYPES),
    endpoint("GET", "/v1/metadata/id", "Shows the cluster IDs").with_response("Anything", MEDIA_TYPES),
    endpoint("GET", "/v1/metadata/deployment", "Shows deployment attributes (always empty)").with_response("Anything", MEDIA_TYPES),
    endpoint("GET", "/openapi.json", "Shows this document").with_response("Anything", MEDIA_TYPES),
];

pub(super) fn openapi_document() -> Json {
    let text = || json!({"type": "string"});
    let number = || json!({"type": "integer"});
    let flag = || json!({"type": "boolean"});
    let object = |fields: Json| json!({"type": "object", "properties": fields});
    let list = |item: &str| json!({"type": "array", "items": {"$ref": format!("#/components/schemas/{item}")}});

    let reference = object(json!({"name": text(), "subject": text(), "version": number()}));
    let references = json!({"type": "array", "items": reference});

    let schemas = json!({
        "Anything": {},
        "Name": text(),
        "Names": list("Name"),
        "Number": number(),
        "Numbers": list("Number"),
        "Schema": object(json!({
            "schema": text(), "schemaType": {"type": "string", "enum": ["AVRO", "JSON", "PROTOBUF"]}, "references": references,
            "metadata": {"type": "object"}, "ruleSet": {"type": "object"}, "id": number(), "version": number(),
        })),
        "Version": object(json!({
            "subject": text(), "version": number(), "id": number(), "guid": text(), "schemaType": text(), "schema": text(),
            "references": references, "metadata": {"type": "object"}, "ruleSet": {"type": "object"},
            "ts": number(), "deleted": flag(),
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
