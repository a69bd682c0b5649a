//! The console's static files. They are served exactly as they are stored, with no build step, and load nothing from
//! other hosts. A request for any other path gets the main HTML page, whose script then does the routing.

use axum::response::IntoResponse;
use http_server::{Body, Request, Response};

/// An embedded static file.
struct Asset {
    /// The path below `assets/`.
    path: &'static str,
    content: &'static [u8],
}

macro_rules! assets {
    ($($path:literal,)+) => {
        &[$(Asset { path: $path, content: include_bytes!(concat!("../assets/", $path)) },)+]
    };
}

/// The HTML file that is served for every page.
const INDEX_PAGE: &str = "index.html";

const ASSETS: &[Asset] = assets! {
    "console.css",
    "icon.svg",
    "index.html",
    "lib/api.js",
    "lib/chart.js",
    "lib/cluster.js",
    "lib/code.js",
    "lib/dialog.js",
    "lib/dom.js",
    "lib/format.js",
    "lib/lag.js",
    "lib/names.js",
    "lib/permissions.js",
    "lib/ui.js",
    "main.js",
    "pages/access-acl-dialogs.js",
    "pages/access-acls.js",
    "pages/access-audit.js",
    "pages/access-quotas.js",
    "pages/access-shared.js",
    "pages/access-users.js",
    "pages/access.js",
    "pages/cluster.js",
    "pages/configs.js",
    "pages/connect.js",
    "pages/connector-config.js",
    "pages/connector.js",
    "pages/group-actions.js",
    "pages/group.js",
    "pages/groups.js",
    "pages/lineage-graph.js",
    "pages/lineage.js",
    "pages/mirror.js",
    "pages/mirrors.js",
    "pages/overview-charts.js",
    "pages/overview.js",
    "pages/paged-list.js",
    "pages/produce.js",
    "pages/reassignments.js",
    "pages/record-columns.js",
    "pages/record.js",
    "pages/schema-dialogs.js",
    "pages/schemas.js",
    "pages/subject.js",
    "pages/sql-catalog.js",
    "pages/sql-draft.js",
    "pages/sql-drop.js",
    "pages/sql-editor.js",
    "pages/sql-history.js",
    "pages/sql-language.js",
    "pages/sql-queries.js",
    "pages/sql-results.js",
    "pages/sql.js",
    "pages/topic-settings.js",
    "pages/topic-tiers.js",
    "pages/topic.js",
    "pages/topic-records.js",
    "pages/topics.js",
    "pages/transactions.js",
    "vendor/LICENSES.txt",
    "vendor/codemirror.js",
    "vendor/dagre.js",
    "vendor/icons.js",
    "vendor/inter.woff2",
    "vendor/uplot.css",
    "vendor/uplot.js",
};

impl Asset {
    fn content_type(&self) -> &'static str {
        match self.path.rsplit('.').next() {
            Some("css") => "text/css; charset=utf-8",
            Some("html") => "text/html; charset=utf-8",
            Some("js") => "text/javascript; charset=utf-8",
            Some("svg") => "image/svg+xml",
            Some("woff2") => "font/woff2",
            _ => "text/plain; charset=utf-8",
        }
    }
}

pub(crate) fn serve_asset(request: &Request) -> axum::response::Response {
    let path = request
        .path()
        .strip_prefix("/assets/")
        .unwrap_or(INDEX_PAGE);
    let Some(asset) = ASSETS.iter().find(|asset| asset.path == path) else {
        return Response::text(404, "file not found").into_response();
    };

    let tag = format!("\"{:08x}\"", record::crc32c(asset.content));
    // The browser revalidates on every load, so an upgraded binary never runs with stale scripts.
    let headers = [
        ("cache-control", "no-cache".to_owned()),
        ("etag", tag.clone()),
    ];

    let is_cached = request.header("if-none-match") == Some(tag.as_str());
    let response = if is_cached {
        Response {
            status: 304,
            content_type: None,
            body: Body::from(String::new()),
        }
    } else {
        Response {
            status: 200,
            content_type: Some(asset.content_type().to_owned()),
            body: Body::Full(asset.content.into()),
        }
    };

    (headers, response).into_response()
}

#[cfg(test)]
mod tests {
    use super::{ASSETS, Asset, INDEX_PAGE};

    fn text(asset: &Asset) -> &'static str {
        std::str::from_utf8(asset.content).unwrap_or_default()
    }

    fn is_third_party(asset: &Asset) -> bool {
        asset.path.starts_with("vendor/")
    }

    /// Pages and large libraries load on demand, so the first visit transfers only the files outside their directories.
    #[test]
    fn assets_of_the_first_visit_are_bounded() {
        let shared = ASSETS
            .iter()
            .filter(|asset| !is_third_party(asset) && !asset.path.starts_with("pages/"));
        let bytes: usize = shared.map(|asset| asset.content.len()).sum();
        assert!(bytes <= 150 * 1024, "{bytes} bytes");
    }

    /// Assets must not contain inline code or external URLs, because the console's content security policy would block
    /// them.
    #[test]
    fn assets_have_no_inline_code_or_external_urls() {
        for asset in ASSETS {
            assert!(
                !text(asset).contains("innerHTML") && !text(asset).contains("eval("),
                "{}",
                asset.path
            );
        }
        for asset in ASSETS.iter().filter(|asset| !is_third_party(asset)) {
            let others = text(asset).replace("http://www.w3.org/", "");
            assert!(
                !others.contains("http://") && !others.contains("https://"),
                "{}",
                asset.path
            );
        }
        let index = text(
            ASSETS
                .iter()
                .find(|asset| asset.path == INDEX_PAGE)
                .expect("the index page should exist"),
        );
        assert!(
            !index.contains("<style") && !index.contains("style=") && !index.contains("onclick")
        );
    }

    #[test]
    fn every_script_and_style_sheet_is_used() {
        for asset in ASSETS
            .iter()
            .filter(|asset| asset.path.ends_with(".js") || asset.path.ends_with(".css"))
        {
            let reference = format!("/{}\"", asset.path.rsplit('/').next().unwrap_or_default());
            assert!(
                ASSETS.iter().any(|other| text(other).contains(&reference)),
                "{} is not used",
                asset.path
            );
        }
    }
}
