//! The extractors for query strings and request bodies.

use crate::response::HttpError;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use http_server::Request;
use serde_json::Value;
use std::convert::Infallible;
use std::str::FromStr;

/// Query parameters in order. Parameters with an empty value are dropped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Query(Vec<(String, String)>);

impl Query {
    pub(crate) fn parse(text: &str) -> Query {
        Query(
            form_urlencoded::parse(text.as_bytes())
                .into_owned()
                .filter(|(_, value)| !value.is_empty())
                .collect(),
        )
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0
            .iter()
            .find(|(parameter, _)| parameter == name)
            .map(|(_, value)| value.as_str())
    }

    /// Returns the values of a parameter that may be repeated.
    pub(crate) fn get_all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.0
            .iter()
            .filter(move |(parameter, _)| parameter == name)
            .map(|(_, value)| value.as_str())
    }

    /// Parses a parameter with `FromStr`.
    pub(crate) fn get_parsed<T: FromStr>(&self, name: &str) -> Result<Option<T>, HttpError> {
        let invalid =
            |value: &str| HttpError::bad_request(format!("invalid value `{value}` for `{name}`"));
        self.get(name)
            .map(|value| value.parse().map_err(|_| invalid(value)))
            .transpose()
    }

    pub(crate) fn is_set(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value != "false")
    }
}

impl<S: Sync> FromRequestParts<S> for Query {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Query, Infallible> {
        Ok(Query::parse(parts.uri.query().unwrap_or_default()))
    }
}

/// The request body as JSON, which is `null` if the body is empty. A handler that needs no body still takes it, so that
/// invalid JSON is rejected before anything changes.
pub(crate) struct JsonBody(pub(crate) Value);

impl<S: Sync> FromRequestParts<S> for JsonBody {
    type Rejection = HttpError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<JsonBody, HttpError> {
        let Ok(request) = Request::from_request_parts(parts, state).await;
        let bytes = request.read_body().await?;
        if bytes.is_empty() {
            return Ok(JsonBody(Value::Null));
        }

        serde_json::from_slice(&bytes)
            .map(JsonBody)
            .map_err(|error| {
                HttpError::bad_request(format!("the request body is not valid JSON: {error}"))
            })
    }
}

#[cfg(test)]
mod tests {
    use super::Query;

    #[test]
    fn query_parameter_names_and_values_are_percent_decoded() {
        let query = Query::parse("where=value.a+%3E+1%2B1&topic=b%26c&empty=&n=7&live=false&x");
        assert_eq!(query.get("where"), Some("value.a > 1+1"));
        assert_eq!(query.get("topic"), Some("b&c"));
        assert_eq!(
            (
                query.get("empty"),
                query
                    .get_parsed::<i64>("n")
                    .expect("the number should parse")
            ),
            (None, Some(7))
        );
        assert!(
            !query.is_set("live") && query.is_set("n") && query.get_parsed::<i64>("where").is_err()
        );
    }
}
