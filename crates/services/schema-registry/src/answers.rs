//! Answers to look-ups by id, which every client asks for again and again: they are kept until the schemas change.

use bytes::Bytes;
use http_server::{Body, Request, Response};
use std::cell::RefCell;
use std::collections::HashMap;

/// The path of look-ups.
const LOOK_UPS: &str = "/schemas/ids/";
/// Bytes of answers that are kept, with what they are found by. Beyond it all are forgotten.
const BYTES_MAX: usize = 16 << 20;

/// The answers, for requests in the service's own name: what others may see is asked each time.
#[derive(Default)]
pub(crate) struct Answers(RefCell<Known>);

#[derive(Default)]
struct Known {
    answers: HashMap<String, (Option<String>, Bytes)>,
    bytes: usize,
}

impl Answers {
    /// The text that a request is found by, if its answer is one that is kept. The answer depends on nothing else.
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
    use super::{Answers, BYTES_MAX};
    use http_server::{Body, Response};

    #[test]
    fn answers_are_kept_within_their_bytes_and_until_something_changes() {
        let answers = Answers::default();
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
