//! Declares each endpoint once, for both the router and the OpenAPI document, so that the two cannot differ.

use axum::Router;
use axum::handler::Handler;
use axum::http::Method;
use axum::routing::{MethodFilter, head, on};
use schema_formats::openapi::Endpoint;

/// A router, and the descriptions of its routes.
#[derive(Default)]
#[must_use]
pub struct DocumentedRouter {
    router: Router,
    endpoints: Vec<Endpoint>,
}

impl DocumentedRouter {
    /// Serves `endpoint` with `handler`.
    ///
    /// # Panics
    /// Panics if the endpoint's method or path is invalid, or if it already has a handler.
    pub fn route<T: 'static>(mut self, handler: impl Handler<T, ()>, endpoint: Endpoint) -> Self {
        let (method, path) = endpoint.method_and_path();
        let method: Method = method.parse().expect("an endpoint has a valid method");
        let filter = MethodFilter::try_from(method).expect("an endpoint has a standard method");

        self.router = self.router.route(path, on(filter, handler));
        self.endpoints.push(endpoint);
        self
    }

    /// Adds the routes of `other`.
    pub fn merge(mut self, other: DocumentedRouter) -> Self {
        self.router = self.router.merge(other.router);
        self.endpoints.extend(other.endpoints);
        self
    }

    /// Lets `add_layers` put middleware around the routes that were added so far.
    pub fn with_layers(mut self, add_layers: impl FnOnce(Router) -> Router) -> Self {
        self.router = add_layers(self.router);
        self
    }

    /// Returns the endpoints, in the order in which they were added.
    #[must_use]
    pub fn endpoints(&self) -> &[Endpoint] {
        &self.endpoints
    }

    /// Returns the router. `wrong_method` handles requests for a known path with an undocumented method.
    pub fn into_router<T: 'static>(self, wrong_method: impl Handler<T, ()>) -> Router {
        let mut router = self.router;

        // axum would run the GET handler and discard its body, which for a consumer would lose records.
        for endpoint in &self.endpoints {
            if let ("GET", path) = endpoint.method_and_path() {
                router = router.route(path, head(wrong_method.clone()));
            }
        }

        router.method_not_allowed_fallback(wrong_method)
    }
}
