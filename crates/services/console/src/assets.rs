//! The console's static files, such as HTML and scripts. They are served exactly as written, with no build step, and
//! load nothing from other hosts. A request for any other path gets the main HTML page, whose script then does the
//! routing.

use http_server::{Body, Request, Response, ResponseWithHeaders};

/// An embedded static file.
struct Asset {
    path: &'static str,
    content_type: &'static str,
    content: &'static str,
}

macro_rules! assets {
    ($($path:literal: $content_type:expr,)+) => {
        &[$(Asset { path: $path, content_type: $content_type, content: include_str!(concat!("../assets/", $path)) },)+]
    };
}

const JAVASCRIPT_CONTENT_TYPE: &str = "text/javascript; charset=utf-8";
const HTML_CONTENT_TYPE: &str = "text/html; charset=utf-8";
/// The HTML file that is served for every page.
const INDEX_PAGE: &str = "index.html";

const ASSETS: &[Asset] = assets! {
    "index.html": HTML_CONTENT_TYPE,
    "icon.svg": "image/svg+xml",
    "console.css": "text/css; charset=utf-8",
    "main.js": JAVASCRIPT_CONTENT_TYPE,
    "dom.js": JAVASCRIPT_CONTENT_TYPE,
    "ask.js": JAVASCRIPT_CONTENT_TYPE,
    "words.js": JAVASCRIPT_CONTENT_TYPE,
    "chart.js": JAVASCRIPT_CONTENT_TYPE,
    "overview.js": JAVASCRIPT_CONTENT_TYPE,
    "topics.js": JAVASCRIPT_CONTENT_TYPE,
    "topic.js": JAVASCRIPT_CONTENT_TYPE,
    "record.js": JAVASCRIPT_CONTENT_TYPE,
    "groups.js": JAVASCRIPT_CONTENT_TYPE,
    "group.js": JAVASCRIPT_CONTENT_TYPE,
    "cluster.js": JAVASCRIPT_CONTENT_TYPE,
    "access.js": JAVASCRIPT_CONTENT_TYPE,
    "sql.js": JAVASCRIPT_CONTENT_TYPE,
};

pub(crate) fn serve_asset(request: &Request) -> ResponseWithHeaders {
    let found = request.path.strip_prefix("/assets/").map(|path| ASSETS.iter().find(|asset| asset.path == path));
    let asset = match found {
        Some(None) => return Response::text(404, "file not found").into(),
        Some(Some(asset)) => asset,
        None => {
            ASSETS.iter().find(|asset| asset.path == INDEX_PAGE).expect("the asset table should contain the index page")
        }
    };
    let tag = format!("\"{:08x}\"", record::crc32c(asset.content.as_bytes()));
    // The browser revalidates on every load, so an upgraded binary never runs with stale scripts.
    let headers = vec![("cache-control", "no-cache".to_owned()), ("etag", tag.clone())];
    let response = match request.header("if-none-match") {
        Some(known) if known == tag => Response { status: 304, content_type: None, body: Body::from(String::new()) },
        _ => Response {
            status: 200,
            content_type: Some(asset.content_type.to_owned()),
            body: Body::from_static(asset.content),
        },
    };
    ResponseWithHeaders { response, headers }
}

#[cfg(test)]
mod tests {
    use super::{ASSETS, INDEX_PAGE};

    /// The combined size of the console's static assets must not exceed 150 KiB.
    #[test]
    fn total_asset_size_is_bounded() {
        let bytes: usize = ASSETS.iter().map(|asset| asset.content.len()).sum();
        assert!(bytes <= 150 * 1024, "{bytes} bytes");
    }

    /// Assets must not contain inline code or external URLs, because the console's content security policy would block
    /// them.
    #[test]
    fn assets_have_no_inline_code_or_external_urls() {
        for asset in ASSETS {
            let others = asset.content.replace("http://www.w3.org/", "");
            assert!(!others.contains("http://") && !others.contains("https://"), "{}", asset.path);
            assert!(!asset.content.contains("innerHTML") && !asset.content.contains("eval("), "{}", asset.path);
        }
        let shell = ASSETS.iter().find(|asset| asset.path == INDEX_PAGE).expect("the index page should exist").content;
        assert!(!shell.contains("<style") && !shell.contains("style=") && !shell.contains("onclick"));
        for asset in ASSETS.iter().filter(|asset| asset.path.ends_with(".js")) {
            let is_named = |other: &super::Asset| other.content.contains(&format!("/{}\"", asset.path));
            assert!(ASSETS.iter().any(is_named), "{} is not referenced by any asset", asset.path);
        }
    }
}
