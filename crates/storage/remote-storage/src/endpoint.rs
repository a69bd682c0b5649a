//! Validates the settings that become part of a request's URL.
//!
//! `object_store` accepts any text when a store is opened, and panics when it later builds a request from it.

use types::ConfigError;
use url::{Host, Url};

/// Validates an endpoint and returns it in normalized form, without a trailing slash. `setting` names its source.
pub(crate) fn validate_url(setting: &str, text: &str) -> Result<String, ConfigError> {
    // The message omits the URL, which may contain a password or a token.
    let invalid = |reason: &dyn std::fmt::Display| {
        format!(
            "{setting} is not a valid endpoint: {reason}. Use the form https://HOST[:PORT][/PATH]"
        )
        .into()
    };
    if !text
        .split_once("://")
        .is_some_and(|(scheme, _)| matches!(&*scheme.to_ascii_lowercase(), "http" | "https"))
    {
        return Err(invalid(&"it does not start with http:// or https://"));
    }
    let url = Url::parse(text).map_err(|error| invalid(&error))?;
    match url
        .as_str()
        .chars()
        .find(|c| !c.is_ascii_alphanumeric() && !"-._~:/[]%".contains(*c))
    {
        Some(c) => Err(invalid(&format_args!("it contains `{c}`"))),
        None => Ok(url.as_str().trim_end_matches('/').to_owned()),
    }
}

/// Validates the name of a bucket, container, account or region. `setting` names its source.
pub(crate) fn validate_name(setting: &str, name: &str) -> Result<(), ConfigError> {
    if name
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
    {
        return Ok(());
    }
    Err(format!(
        "{setting} is `{name}`, but may contain only letters, digits, dashes, dots and underscores"
    )
    .into())
}

/// Returns a validated endpoint with the bucket prepended to its host name. Returns `None` if the host is an IP
/// address, which allows only path-style access.
pub(crate) fn virtual_hosted_url(
    endpoint: &str,
    bucket: &str,
) -> Result<Option<String>, ConfigError> {
    if !Url::parse(endpoint).is_ok_and(|url| matches!(url.host(), Some(Host::Domain(_)))) {
        return Ok(None);
    }
    let url = endpoint.replacen("://", &format!("://{bucket}."), 1);
    validate_url(
        "storage.s3.endpoint.url with the bucket in its host name",
        &url,
    )
    .map(Some)
}

#[cfg(test)]
mod tests {
    use super::{validate_url, virtual_hosted_url};

    #[test]
    fn endpoint_that_cannot_work_is_rejected() {
        for url in [
            "store:9000",
            "127.0.0.1:9000",
            "s3://bucket",
            "http://",
            "http://a b",
            "http://store:99999",
            "http://store.1",
            "http://{store}",
            "http://user:hush@store",
            "https://store/?token=hush",
        ] {
            let error = validate_url("the.setting", url).unwrap_err();
            assert!(
                error.starts_with("the.setting ") && !error.contains("hush"),
                "{url}: {error}"
            );
        }
        assert_eq!(
            validate_url("", "HTTP://Store:9000/s3/").unwrap(),
            "http://store:9000/s3"
        );
    }

    #[test]
    fn bucket_is_prepended_only_to_a_host_name() {
        let url = |endpoint| virtual_hosted_url(endpoint, "b").unwrap();
        assert_eq!(
            url("https://store:9000").as_deref(),
            Some("https://b.store:9000")
        );
        assert_eq!(
            (url("http://127.0.0.1:9000"), url("http://[::1]:9000")),
            (None, None)
        );
    }
}
