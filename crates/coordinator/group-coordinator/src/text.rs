//! Copies strings into the owned form that responses and records hold.

use std::borrow::Cow;

pub(crate) fn owned_cow(text: &str) -> Cow<'static, str> {
    Cow::Owned(text.to_owned())
}

pub(crate) fn owned_cows(texts: &[Cow<'_, str>]) -> Vec<Cow<'static, str>> {
    texts.iter().map(|text| owned_cow(text)).collect()
}
