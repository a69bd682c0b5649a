//! Validates the settings that become part of a request's URL.
//!
//! `object_store` accepts any text when a store is opened, and panics when it later builds a request from it.

use types::ConfigError;
use url::{Host, Url};

/// Validates an endpoint and returns it in normalized form, without a trailing slash. `setting` names its source.
pub(crate) fn validate_url(setting: &str, text: &str) -> Result<String, ConfigError> {
    let scheme = text
        .split_once("://")
        .map(|(scheme, _)| scheme.to_ascii_lowercase());
    if !matches!(scheme.as_deref(), Some("http" | "https")) {
        return Err(invalid_endpoint(
            setting,
            "it does not start with http:// or https://",
        ));
    }

    let url = Url::parse(text).map_err(|error| invalid_endpoint(setting, error))?;
    // `object_store` builds request URLs from this text, and panics if the result is invalid.
    for character in url.as_str().chars() {
        let is_allowed = character.is_ascii_alphanumeric() || "-._~:/[]%".contains(character);
        if !is_allowed {
            return Err(invalid_endpoint(
                setting,
                format_args!("it contains `{character}`"),
            ));
        }
    }

    Ok(url.as_str().trim_end_matches('/').to_owned())
}

/// Creates the error for an invalid endpoint. The message omits the URL, which may contain a password or a token.
fn invalid_endpoint(setting: &str, reason: impl std::fmt::Display) -> ConfigError {
    format!("{setting} is not a valid endpoint: {reason}. Use the form https://HOST[:PORT][/PATH]")
        .into()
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
    let has_host_name =
        Url::parse(endpoint).is_ok_and(|url| matches!(url.host(), Some(Host::Domain(_))));
    if !has_host_name {
        return Ok(None);
    }

    let url = endpoint.replacen("://", &format!("://{bucket}."), 1);
    let setting = "storage.s3.endpoint.url with the bucket in its host name";
    validate_url(setting, &url).map(Some)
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
