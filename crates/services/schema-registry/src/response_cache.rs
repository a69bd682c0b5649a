//! Caches responses to lookups by ID, which clients repeat constantly. The cache is cleared whenever the schemas
//! change.

use bytes::Bytes;
use http_server::{Body, Request, Response};
use parking_lot::Mutex;
use std::collections::HashMap;

/// The path prefix of lookups by ID.
const ID_LOOKUP_PREFIX: &str = "/schemas/ids/";
/// Maximum size of cached keys and responses, in bytes. The cache is cleared when it is exceeded.
const BYTES_MAX: usize = 16 << 20;

/// A cache of responses to schema lookups by ID. It is used only for users who have the same permissions as the
/// registry service, because other users must be authorized on every request.
#[derive(Default)]
pub(crate) struct ResponseCache(Mutex<CacheEntries>);

#[derive(Default)]
struct CacheEntries {
    responses: HashMap<String, (Option<String>, Bytes)>,
    bytes: usize,
}

impl ResponseCache {
    /// Returns the cache key of a request, or `None` if the request is not cacheable. The key includes every part of
    /// the request that affects the response.
    pub(crate) fn key(request: &Request) -> Option<String> {
        let is_lookup = request.method() == "GET" && request.path().starts_with(ID_LOOKUP_PREFIX);
        if !is_lookup {
            return None;
        }

        let accept = request.accept_header().unwrap_or_default();
        Some([request.path(), "?", request.query(), " ", accept].concat())
    }

    pub(crate) fn find(&self, key: &str) -> Option<Response> {
        let entries = self.0.lock();
        let (content_type, body) = entries.responses.get(key)?;

        Some(Response {
            status: 200,
            content_type: content_type.clone(),
            body: Body::Full(body.clone()),
        })
    }

    pub(crate) fn insert(&self, key: String, response: &Response) {
        let Body::Full(body) = &response.body else {
            return;
        };
        if response.status != 200 {
            return;
        }

        let entry_bytes = key.len() + body.len();
        let mut entries = self.0.lock();
        if entries.bytes + entry_bytes > BYTES_MAX {
            *entries = CacheEntries::default();
        }

        entries.bytes += entry_bytes;
        entries
            .responses
            .insert(key, (response.content_type.clone(), body.clone()));
    }

    pub(crate) fn clear(&self) {
        *self.0.lock() = CacheEntries::default();
    }
}

#[cfg(test)]
mod tests {
    use super::{BYTES_MAX, ResponseCache};
    use http_server::{Body, Response};

    #[test]
    fn response_cache_drops_old_entries_when_size_limit_is_exceeded() {
        let cache = ResponseCache::default();
        let response = |status, bytes: usize| Response {
            status,
            ..Response::text(200, &"x".repeat(bytes))
        };
        cache.insert("missing".to_owned(), &response(404, 1));
        cache.insert("one".to_owned(), &response(200, 1));
        let found = cache.find("one").expect("the response should be cached");
        assert!(
            matches!(&found.body, Body::Full(body) if &body[..] == b"x\n"),
            "the cached body should be unchanged"
        );
        assert!(
            cache.find("missing").is_none(),
            "a not-found response should not be cached"
        );
        cache.insert("large".to_owned(), &response(200, BYTES_MAX - 10));
        assert!(cache.find("one").is_none() && cache.find("large").is_some());
        cache.clear();
        assert!(cache.find("large").is_none());
    }
}
