//! Selects the cluster of a request. A console for several clusters serves each under `/clusters/NAME`.
//!
//! Each cluster has its own [`ConsoleService`], so clusters share no logins, sessions, connections or caches.

use crate::response::{HttpError, ok_json_response};
use crate::{ConsoleService, api, assets};
use http_server::{Request, Response, ResponseWithHeaders};
use serde_json::json;
use std::rc::Rc;

/// Routes a request to the API or the pages of its cluster. `services` is not empty.
pub(crate) async fn route(
    services: &[Rc<ConsoleService>],
    request: Request,
) -> ResponseWithHeaders {
    let path = schema_formats::rest::path_segments(&request.path);
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    let names: Vec<&str> = services
        .iter()
        .filter_map(|service| service.settings.cluster_name.as_deref())
        .collect();
    let (service, path) = match path.as_slice() {
        path if names.is_empty() => (services.first(), path),
        ["clusters", name, rest @ ..] => match names.iter().position(|known| known == name) {
            Some(index) => (services.get(index), rest),
            None => {
                let message = format!(
                    "this console has no such cluster; its clusters are {}",
                    names.join(", ")
                );
                return Response::text(404, &message).into();
            }
        },
        path => (None, path),
    };
    match (service, path) {
        // The names are public, because the login page offers the other clusters.
        (_, ["api", "clusters"]) if request.method == "GET" => {
            ok_json_response(&json!({"clusters": names}))
        }
        (Some(service), ["api", rest @ ..]) => api::handle_request(service, rest, request).await,
        (None, ["api", ..]) => HttpError::new(
            404,
            "this console has several clusters: use /clusters/NAME/api/...",
        )
        .into_response(),
        _ if request.method != "GET" && request.method != "HEAD" => {
            Response::text(405, "console pages support only the GET and HEAD methods").into()
        }
        (Some(_), _) | (None, ["assets", ..]) => assets::serve_asset(&request),
        (None, _) => {
            let query = if request.query.is_empty() {
                String::new()
            } else {
                format!("?{}", request.query)
            };
            let location = format!("/clusters/{}{}{query}", names[0], request.path);
            ResponseWithHeaders {
                response: Response::text(302, ""),
                headers: vec![("location", location)],
            }
        }
    }
}
