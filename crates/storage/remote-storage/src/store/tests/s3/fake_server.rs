//! The part of the S3 API that tiered storage uses, with one bucket in memory.
//!
//! The server verifies the signature and the payload hash of each request (AWS Signature Version 4). The conformance
//! tests cover real servers.

use bytes::Bytes;
use hyper::header::{AUTHORIZATION, CONTENT_RANGE, ETAG, LAST_MODIFIED, RANGE};
use hyper::{Method, Request, Response, StatusCode};
use ring::{digest, hmac};
use std::collections::BTreeMap;
use url::form_urlencoded;

pub(super) const BUCKET: &str = "tiers";
pub(super) const ACCESS_KEY_ID: &str = "id";
pub(super) const SECRET: &str = "the secret of the test";
/// The minimum size that S3 accepts for any part except the last.
pub(super) const MIN_PART_BYTES: usize = 5 << 20;

/// The query parameters of a request.
type Query = BTreeMap<String, String>;

#[derive(Default)]
pub(super) struct FakeS3 {
    objects: BTreeMap<String, Bytes>,
    /// The parts of each incomplete multipart upload, by upload ID and part number.
    uploads: BTreeMap<String, BTreeMap<String, Bytes>>,
    started_upload_count: u64,
}

impl FakeS3 {
    pub(super) fn handle(&mut self, request: &Request<Bytes>) -> Response<Bytes> {
        let encoded_query = request.uri().query().unwrap_or_default();
        let query: Query = form_urlencoded::parse(encoded_query.as_bytes())
            .into_owned()
            .collect();
        if !has_valid_signature(request, &query) {
            return error(StatusCode::FORBIDDEN, "SignatureDoesNotMatch");
        }

        let Some(key) = request.uri().path()[1..].strip_prefix(BUCKET) else {
            return error(StatusCode::NOT_FOUND, "NoSuchBucket");
        };
        let key = key.trim_start_matches('/');
        let body = request.body();

        if let Some(upload_id) = query.get("uploadId") {
            return self.continue_upload(upload_id, key, &query, request);
        }
        match *request.method() {
            Method::GET if query.contains_key("list-type") => self.list(&query),
            Method::GET => self.get(key, header(request, RANGE.as_str())),
            Method::POST if query.contains_key("uploads") => self.start_upload(),
            Method::POST if query.contains_key("delete") => self.delete_many(body),
            Method::PUT => {
                self.objects.insert(key.to_owned(), body.clone());
                response(StatusCode::OK, "")
            }
            Method::DELETE => {
                self.objects.remove(key);
                response(StatusCode::NO_CONTENT, "")
            }
            _ => error(StatusCode::NOT_IMPLEMENTED, "NotImplemented"),
        }
    }

    fn list(&self, query: &Query) -> Response<Bytes> {
        let prefix = query.get("prefix").map_or("", String::as_str);

        let mut xml = String::from("<ListBucketResult>");
        for (key, object) in self
            .objects
            .iter()
            .filter(|(key, _)| key.starts_with(prefix))
        {
            xml += &format!("<Contents><Key>{key}</Key><Size>{}</Size>", object.len());
            xml += "<LastModified>2026-01-01T00:00:00.000Z</LastModified></Contents>";
        }
        xml += "</ListBucketResult>";

        response(StatusCode::OK, xml)
    }

    /// Returns an object, or the part of it that a `Range` header of the form `bytes=FIRST-[LAST]` selects.
    fn get(&self, key: &str, range: &str) -> Response<Bytes> {
        let Some(object) = self.objects.get(key) else {
            return error(StatusCode::NOT_FOUND, "NoSuchKey");
        };
        let Some(range) = range.strip_prefix("bytes=") else {
            return response(StatusCode::OK, object.clone());
        };

        let (first, last) = range.split_once('-').unwrap();
        let first: usize = first.parse().unwrap();
        if first >= object.len() {
            return error(StatusCode::RANGE_NOT_SATISFIABLE, "InvalidRange");
        }
        let last = last.parse().unwrap_or(usize::MAX).min(object.len() - 1);

        let content_range = format!("bytes {first}-{last}/{}", object.len());
        let mut response = response(StatusCode::PARTIAL_CONTENT, object.slice(first..=last));
        response
            .headers_mut()
            .insert(CONTENT_RANGE, content_range.parse().unwrap());
        response
    }

    fn delete_many(&mut self, body: &[u8]) -> Response<Bytes> {
        let mut xml = String::from("<DeleteResult>");
        for key in xml_values(body, "Key") {
            self.objects.remove(key);
            xml += &format!("<Deleted><Key>{key}</Key></Deleted>");
        }
        xml += "</DeleteResult>";

        response(StatusCode::OK, xml)
    }

    fn start_upload(&mut self) -> Response<Bytes> {
        self.started_upload_count += 1;
        let upload_id = self.started_upload_count.to_string();

        let xml = format!(
            "<InitiateMultipartUploadResult><UploadId>{upload_id}</UploadId></InitiateMultipartUploadResult>"
        );
        self.uploads.insert(upload_id, BTreeMap::new());
        response(StatusCode::OK, xml)
    }

    /// Adds a part to a multipart upload, completes the upload or aborts it.
    fn continue_upload(
        &mut self,
        upload_id: &str,
        key: &str,
        query: &Query,
        request: &Request<Bytes>,
    ) -> Response<Bytes> {
        let Some(parts) = self.uploads.get_mut(upload_id) else {
            return error(StatusCode::NOT_FOUND, "NoSuchUpload");
        };

        match *request.method() {
            Method::PUT => {
                parts.insert(query["partNumber"].clone(), request.body().clone());
                response(StatusCode::OK, "")
            }
            Method::POST => {
                let part_numbers = xml_values(request.body(), "PartNumber");
                let listed: Vec<&[u8]> =
                    part_numbers.iter().map(|number| &*parts[*number]).collect();

                let has_small_part = listed
                    .iter()
                    .rev()
                    .skip(1)
                    .any(|part| part.len() < MIN_PART_BYTES);
                if has_small_part {
                    return error(StatusCode::BAD_REQUEST, "EntityTooSmall");
                }

                self.objects.insert(key.to_owned(), listed.concat().into());
                self.uploads.remove(upload_id);
                response(
                    StatusCode::OK,
                    "<CompleteMultipartUploadResult><ETag>tag</ETag></CompleteMultipartUploadResult>",
                )
            }
            Method::DELETE => {
                self.uploads.remove(upload_id);
                response(StatusCode::NO_CONTENT, "")
            }
            _ => error(StatusCode::NOT_IMPLEMENTED, "NotImplemented"),
        }
    }
}

/// Builds a response with the headers that clients require of an object.
pub(super) fn response(status: StatusCode, body: impl Into<Bytes>) -> Response<Bytes> {
    Response::builder()
        .status(status)
        .header(ETAG, "\"tag\"")
        .header(LAST_MODIFIED, "Thu, 01 Jan 2026 00:00:00 GMT")
        .body(body.into())
        .unwrap()
}

fn error(status: StatusCode, code: &str) -> Response<Bytes> {
    response(status, format!("<Error><Code>{code}</Code></Error>"))
}

/// Returns the text of each `element` in an XML document.
fn xml_values<'a>(xml: &'a [u8], element: &str) -> Vec<&'a str> {
    let xml = str::from_utf8(xml).unwrap();
    let start_tag = format!("<{element}>");

    let after_start_tags = xml.split(&start_tag).skip(1);
    after_start_tags
        .map(|rest| rest.split_once('<').unwrap().0)
        .collect()
}

/// Returns the value of a header, or an empty string.
fn header<'a>(request: &'a Request<Bytes>, name: &str) -> &'a str {
    request
        .headers()
        .get(name)
        .map_or("", |value| value.to_str().unwrap())
}

fn has_valid_signature(request: &Request<Bytes>, query: &Query) -> bool {
    let authorization = header(request, AUTHORIZATION.as_str());
    let field = |name: &str| {
        let mut fields = authorization.split([' ', ',']);
        fields.find_map(|field| field.strip_prefix(name)).unwrap()
    };

    let (key_id, scope) = field("Credential=").split_once('/').unwrap();
    let request_hash =
        sha256_hex(canonical_request(request, query, field("SignedHeaders=")).as_bytes());
    let date = header(request, "x-amz-date");
    let string_to_sign = format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{request_hash}");

    // Each component of the scope derives the next key, and the last key signs the string.
    let mut signature = format!("AWS4{SECRET}").into_bytes();
    for message in scope.split('/').chain([string_to_sign.as_str()]) {
        let key = hmac::Key::new(hmac::HMAC_SHA256, &signature);
        signature = hmac::sign(&key, message.as_bytes()).as_ref().to_vec();
    }

    key_id == ACCESS_KEY_ID && field("Signature=") == hex(&signature)
}

fn canonical_request(request: &Request<Bytes>, query: &Query, signed_headers: &str) -> String {
    let canonical_query = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(query)
        .finish();

    let mut canonical_headers = String::new();
    for name in signed_headers.split(';') {
        canonical_headers += &format!("{name}:{}\n", header(request, name));
    }

    let payload_hash = match header(request, "x-amz-content-sha256") {
        unsigned @ "UNSIGNED-PAYLOAD" => unsigned.to_owned(),
        _ => sha256_hex(request.body()),
    };

    let method = request.method();
    let path = request.uri().path();
    format!(
        "{method}\n{path}\n{canonical_query}\n{canonical_headers}\n{signed_headers}\n{payload_hash}"
    )
}

fn sha256_hex(bytes: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, bytes).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
