//! URL functions.

use crate::functions::arguments::str_arg;
use crate::functions::definition::Function;
use crate::value::Value;

pub(super) const URL_FUNCTIONS: &[Function] = &[
    Function::new(
        "URL_ENCODE_PARAM",
        "STRING -> STRING",
        "URL-encodes a string",
        |a, _| Some(encode(str_arg(a, 0)).into()),
    ),
    Function::new(
        "URL_DECODE_PARAM",
        "STRING -> STRING",
        "decodes a URL-encoded string",
        |a, _| decode(str_arg(a, 0)).map(Value::from),
    ),
    Function::new(
        "URL_EXTRACT_PROTOCOL",
        "STRING -> STRING",
        "the protocol of a URL",
        |a, _| Some(Url::parse(str_arg(a, 0))?.protocol.into()),
    ),
    Function::new(
        "URL_EXTRACT_HOST",
        "STRING -> STRING",
        "the host of a URL",
        |a, _| Some(Url::parse(str_arg(a, 0))?.host.into()),
    ),
    Function::new(
        "URL_EXTRACT_PORT",
        "STRING -> INT",
        "the port of a URL",
        |a, _| Some(Value::Int(Url::parse(str_arg(a, 0))?.port?.parse().ok()?)),
    ),
    Function::new(
        "URL_EXTRACT_PATH",
        "STRING -> STRING",
        "the path of a URL",
        |a, _| Some(Url::parse(str_arg(a, 0))?.path.into()),
    ),
    Function::new(
        "URL_EXTRACT_QUERY",
        "STRING -> STRING",
        "the query string of a URL",
        |a, _| Some(Url::parse(str_arg(a, 0))?.query?.into()),
    ),
    Function::new(
        "URL_EXTRACT_FRAGMENT",
        "STRING -> STRING",
        "the fragment of a URL (after #)",
        |a, _| Some(Url::parse(str_arg(a, 0))?.fragment?.into()),
    ),
    Function::new(
        "URL_EXTRACT_PARAMETER",
        "STRING, STRING -> STRING",
        "the value of a query parameter in a URL",
        |a, _| {
            let mut parameters = Url::parse(str_arg(a, 0))?.query?.split('&');
            let found = parameters.find_map(|parameter| {
                parameter
                    .split_once('=')
                    .filter(|(name, _)| *name == str_arg(a, 1))
            });
            decode(found?.1).map(Value::from)
        },
    ),
];

struct Url<'a> {
    protocol: Option<&'a str>,
    host: Option<&'a str>,
    port: Option<&'a str>,
    path: &'a str,
    query: Option<&'a str>,
    fragment: Option<&'a str>,
}

fn split_optional_suffix(text: &str, at: char) -> (&str, Option<&str>) {
    text.split_once(at)
        .map_or((text, None), |(before, after)| (before, Some(after)))
}

impl Url<'_> {
    /// Parses `protocol://user@host:port/path?query#fragment`. Everything except the path is optional.
    fn parse(text: &str) -> Option<Url<'_>> {
        if text.contains([' ', '<', '>', '"']) {
            return None;
        }

        let (text, fragment) = split_optional_suffix(text, '#');
        let (text, query) = split_optional_suffix(text, '?');
        let Some((protocol, rest)) = text.split_once("://") else {
            return Some(Url {
                protocol: None,
                host: None,
                port: None,
                path: text,
                query,
                fragment,
            });
        };

        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        let host_and_port = authority.rsplit('@').next()?;
        let (host, port) = split_optional_suffix(host_and_port, ':');
        Some(Url {
            protocol: Some(protocol),
            host: Some(host),
            port,
            path,
            query,
            fragment,
        })
    }
}

fn encode(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

/// Decodes a URL-encoded form value. Like Java's `URLDecoder`, rejects a `%` that is not followed by two hex digits.
fn decode(text: &str) -> Option<String> {
    let is_escape = |rest: &str| {
        rest.get(..2)
            .is_some_and(|hex| hex.bytes().all(|byte| byte.is_ascii_hexdigit()))
    };
    if !text.split('%').skip(1).all(is_escape) {
        return None;
    }

    let text = text.replace('+', " ");
    percent_encoding::percent_decode_str(&text)
        .decode_utf8()
        .ok()
        .map(String::from)
}
