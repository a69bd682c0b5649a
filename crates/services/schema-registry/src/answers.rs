//! Caches responses to lookups by ID, which clients repeat constantly. The cache is cleared whenever the schemas
//! change.

use bytes::Bytes;
use http_server::{Body, Request, Response};
use std::cell::RefCell;
use std::collections::HashMap;

/// The path prefix of lookups by ID.
const LOOK_UPS: &str = "/schemas/ids/";
/// Maximum size of cached keys and responses, in bytes. The cache is cleared when it is exceeded.
const BYTES_MAX: usize = 16 << 20;

/// The response cache. Used only for requests with the service's own permissions; other users are authorized on every
/// request.
#[derive(Default)]
pub(crate) struct ResponseCache(RefCell<Known>);

#[derive(Default)]
struct Known {
    answers: HashMap<String, (Option<String>, Bytes)>,
    bytes: usize,
}

impl ResponseCache {
    /// Returns the cache key of a cacheable request. The response depends on nothing else in the request.
    pub(crate) fn key(request: &Request) -> Option<String> {
        let is_look_up = request.method == "GET" && request.path.starts_with(LOOK_UPS);
        is_look_up.then(|| [&request.path, "?", &request.query, " ", request.accept().unwrap_or_default()].concat())
    }

    pub(crate) fn find(&self, key: &str) -> Option<Response> {
        let known = self.0.borrow();
        let (content_type, body) = known.answers.get(key)?;
        Some(Response { status: 200, content_type: content_type.clone(), body: Body::Whole(body.clone()) })
    }

    pub(crate) fn keep(&self, key: String, response: &Response) {
        let Body::Whole(body) = &response.body else { return };
        if response.status != 200 {
            return;
        }
        let mut known = self.0.borrow_mut();
        known.bytes += key.len() + body.len();
        if known.bytes > BYTES_MAX {
            *known = Known { bytes: key.len() + body.len(), ..Known::default() };
        }
        known.answers.insert(key, (response.content_type.clone(), body.clone()));
    }

    pub(crate) fn forget(&self) {
        *self.0.borrow_mut() = Known::default();
    }
}

#[cfg(test)]
mod tests {
    use super::{BYTES_MAX, ResponseCache};
    use http_server::{Body, Response};

    #[test]
    fn cache_is_bounded_and_cleared_on_change() {
        let answers = ResponseCache::default();
        let answer = |status, bytes: usize| Response { status, ..Response::text(200, &"x".repeat(bytes)) };
        answers.keep("missing".to_owned(), &answer(404, 1));
        answers.keep("one".to_owned(), &answer(200, 1));
        let found = answers.find("one").expect("it is kept");
        assert!(matches!(&found.body, Body::Whole(body) if &body[..] == b"x\n"), "the same text");
        assert!(answers.find("missing").is_none(), "it may be there the next time");
        answers.keep("large".to_owned(), &answer(200, BYTES_MAX - 10));
        assert!(answers.find("one").is_none() && answers.find("large").is_some());
        answers.forget();
        assert!(answers.find("large").is_none());
    }
}
