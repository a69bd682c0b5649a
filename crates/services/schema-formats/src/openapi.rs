//! Describes a REST API as a table of endpoints. The same table is used to generate the OpenAPI document and to route
//! requests, so the documentation always matches the implementation.

use serde_json::{Map, Value as Json, json};

/// An API endpoint.
#[derive(Clone, Copy, Debug)]
pub struct Endpoint {
    method: &'static str,
    /// The path template, with parameter names in braces.
    path: &'static str,
    summary: &'static str,
    /// The query parameters, each as `name` or with a type, such as `name:boolean`.
    query: &'static [&'static str],
    /// The request body's schema and accepted content types.
    body: Option<(&'static str, &'static [&'static str])>,
    /// The response's schema and content types; `None` if it has no body.
    response: Option<(&'static str, &'static [&'static str])>,
}

impl Endpoint {
    /// Creates an endpoint with no query parameters, request body or response body.
    #[must_use]
    pub const fn new(method: &'static str, path: &'static str, summary: &'static str) -> Endpoint {
        Endpoint {
            method,
            path,
            summary,
            query: &[],
            body: None,
            response: None,
        }
    }

    /// Sets the query parameters, such as `deleted:boolean`.
    #[must_use]
    pub const fn with_query_params(self, query: &'static [&'static str]) -> Endpoint {
        Endpoint { query, ..self }
    }

    /// Sets the request body's schema and content types.
    #[must_use]
    pub const fn with_request_body(
        self,
        schema: &'static str,
        types: &'static [&'static str],
    ) -> Endpoint {
        Endpoint {
            body: Some((schema, types)),
            ..self
        }
    }

    /// Sets the response's schema and content types.
    #[must_use]
    pub const fn with_response(
        self,
        schema: &'static str,
        types: &'static [&'static str],
    ) -> Endpoint {
        Endpoint {
            response: Some((schema, types)),
            ..self
        }
    }

    /// Returns the method and path.
    #[must_use]
    pub fn method_and_path(&self) -> (&'static str, &'static str) {
        (self.method, self.path)
    }

    fn path_parameter_names(&self) -> impl Iterator<Item = &'static str> {
        self.path
            .split('/')
            .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'))
    }

    fn has_path(&self, path: &[&str]) -> bool {
        let mut parts = self.path.split('/').filter(|part| !part.is_empty());
        for segment in path {
            let Some(part) = parts.next() else {
                return false;
            };
            let is_parameter = part.starts_with('{');
            if !is_parameter && part != *segment {
                return false;
            }
        }

        parts.next().is_none()
    }

    /// Returns the endpoint's OpenAPI Operation Object.
    fn to_operation_json(self) -> Json {
        let (status, response) = match self.response {
            Some((schema, types)) => {
                let content = content_json(schema, types);
                (
                    "200",
                    json!({"description": "The response", "content": content}),
                )
            }
            None => ("204", json!({"description": "Done"})),
        };

        let mut operation = json!({
            "summary": self.summary,
            "operationId": self.operation_id(),
            "parameters": self.parameters_json(),
            "responses": {status: response, "default": {"$ref": "#/components/responses/Refused"}},
        });
        if let Some((schema, types)) = self.body {
            let content = content_json(schema, types);
            operation["requestBody"] = json!({"required": true, "content": content});
        }

        operation
    }

    /// Describes the path parameters, followed by the query parameters.
    fn parameters_json(&self) -> Vec<Json> {
        let mut parameters = Vec::new();
        for name in self.path_parameter_names() {
            parameters.push(parameter_json(name, "path", "string"));
        }
        for parameter in self.query {
            let (name, kind) = parameter.split_once(':').unwrap_or((parameter, "string"));
            parameters.push(parameter_json(name, "query", kind));
        }

        parameters
    }

    /// Returns the operation ID, such as `get_subjects_subject_versions`.
    fn operation_id(&self) -> String {
        let words = self
            .path
            .split(|c: char| !c.is_ascii_alphanumeric())
            .filter(|word| !word.is_empty());
        std::iter::once(self.method.to_ascii_lowercase())
            .chain(words.map(str::to_owned))
            .collect::<Vec<_>>()
            .join("_")
    }
}

fn parameter_json(name: &str, location: &str, kind: &str) -> Json {
    json!({"name": name, "in": location, "required": location == "path", "schema": {"type": kind}})
}

/// Describes a body that has the same schema in each of the content `types`.
fn content_json(schema: &str, types: &[&str]) -> Json {
    let schema = json!({"schema": {"$ref": format!("#/components/schemas/{schema}")}});
    Json::Object(
        types
            .iter()
            .map(|kind| ((*kind).to_owned(), schema.clone()))
            .collect(),
    )
}

/// The result of an endpoint lookup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndpointMatch {
    /// The endpoint exists.
    Found,
    /// The path exists, but not with this method.
    WrongMethod,
    /// There is no such path.
    NotFound,
}

/// Looks up an endpoint by method and path.
#[must_use]
pub fn match_endpoint(calls: &[Endpoint], method: &str, path: &[&str]) -> EndpointMatch {
    let mut served = EndpointMatch::NotFound;
    for call in calls.iter().filter(|call| call.has_path(path)) {
        if call.method == method {
            return EndpointMatch::Found;
        }
        served = EndpointMatch::WrongMethod;
    }
    served
}

/// Builds an API's OpenAPI document. `schemas` holds the schemas that the endpoints refer to, and must include `Error`.
#[must_use]
pub fn build_document(title: &str, description: &str, calls: &[Endpoint], schemas: &Json) -> Json {
    let mut paths = Map::new();
    for call in calls {
        let path = paths
            .entry(call.path.to_owned())
            .or_insert_with(|| json!({}));
        path[call.method.to_ascii_lowercase()] = call.to_operation_json();
    }

    let error = json!({"application/json": {"schema": {"$ref": "#/components/schemas/Error"}}});
    json!({
        "openapi": "3.0.3",
        "info": {"title": title, "description": description, "version": env!("CARGO_PKG_VERSION"), "license": {"name": "Apache-2.0"}},
        "security": [{}, {"password": []}],
        "paths": paths,
        "components": {
            "schemas": schemas,
            "responses": {"Refused": {"description": "The reason the request failed", "content": error}},
            "securitySchemes": {"password": {"type": "http", "scheme": "basic"}},
        },
    })
}

#[cfg(test)]
mod tests {
    use super::{Endpoint, EndpointMatch, build_document, match_endpoint};
    use serde_json::json;

    const ENDPOINTS: [Endpoint; 3] = [
        Endpoint::new("GET", "/things/{id}", "One")
            .with_query_params(&["deep:boolean"])
            .with_response("Thing", &["application/json"]),
        Endpoint::new("DELETE", "/things/{id}", "Forget it"),
        Endpoint::new("GET", "/", "Nothing"),
    ];

    #[test]
    fn endpoint_is_found_by_path_and_method() {
        assert_eq!(
            match_endpoint(&ENDPOINTS, "GET", &["things", "7"]),
            EndpointMatch::Found
        );
        assert_eq!(
            match_endpoint(&ENDPOINTS, "PUT", &["things", "7"]),
            EndpointMatch::WrongMethod
        );
        assert_eq!(
            match_endpoint(&ENDPOINTS, "GET", &["things"]),
            EndpointMatch::NotFound
        );
        assert_eq!(
            match_endpoint(&ENDPOINTS, "GET", &["things", "7", "8"]),
            EndpointMatch::NotFound
        );
        assert_eq!(match_endpoint(&ENDPOINTS, "GET", &[]), EndpointMatch::Found);
    }

    #[test]
    fn openapi_document_groups_endpoints_that_share_a_path() {
        let document = build_document("Things", "", &ENDPOINTS, &json!({"Thing": {}, "Error": {}}));
        let one = &document["paths"]["/things/{id}"];
        assert_eq!(one["get"]["operationId"], "get_things_id");
        assert_eq!(
            one["get"]["parameters"][1],
            json!({"name": "deep", "in": "query", "required": false, "schema": {"type": "boolean"}})
        );
        assert_eq!(
            one["delete"]["responses"]["204"],
            json!({"description": "Done"})
        );
    }
}
