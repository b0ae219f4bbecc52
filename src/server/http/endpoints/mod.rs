//! The endpoint table: routing, limits, audit lines, metrics and the OpenAPI document all come from it.
//!
//! Its rows are in the files here, and in `endpoints.rs` of each feature. New endpoints belong under `/-/`:
//! any other path or parameter would take away a key name or a script's argument.

mod access;
mod admin;
mod data;
pub(crate) mod logs;
pub(crate) mod model;
mod scripts;
mod secrets;

use std::sync::LazyLock;

use http::Method;
use kvdb_engine::api::paths;
use kvdb_rows::error::{Error, Missing, Result};

use self::model::Endpoint;
use super::request::head::RequestHead;
use super::request::path;
use crate::features;

/// All endpoints.
pub(crate) fn all() -> impl Iterator<Item = &'static Endpoint> {
    let general = [
        data::ENDPOINTS,
        scripts::ENDPOINTS,
        secrets::ENDPOINTS,
        logs::ENDPOINTS,
        access::ENDPOINTS,
        admin::ENDPOINTS,
    ];
    general.into_iter().chain(features::ENDPOINTS).flatten()
}

/// The endpoints of one path.
pub(crate) struct Route {
    pub(super) path: &'static str,
    pub(super) endpoints: Vec<&'static Endpoint>,
}

/// The table by path.
pub(super) static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    let mut routes: Vec<Route> = Vec::new();
    for endpoint in all() {
        match routes.iter_mut().find(|route| route.path == endpoint.path) {
            Some(route) => route.endpoints.push(endpoint),
            None => routes.push(Route { path: endpoint.path, endpoints: vec![endpoint] }),
        }
    }
    routes
});

impl Route {
    /// Finds the route of a request, and stores the values of its placeholders in the head.
    pub(crate) fn of(head: &mut RequestHead) -> Result<&'static Self> {
        let template =
            path::parse(&head.path, ROUTES.iter().map(|route| route.path), &mut head.args)?;
        let route = ROUTES.iter().find(|route| route.path == template);
        route.ok_or_else(|| Error::not_found(Missing::Path, &head.path))
    }

    /// The endpoint that method and query select. `HEAD` selects that of `GET`.
    pub(crate) fn select(&self, head: &RequestHead) -> Option<&'static Endpoint> {
        let method = if head.reads() { &Method::GET } else { &head.method };
        let mut candidates =
            self.endpoints.iter().copied().filter(|endpoint| endpoint.method == method);
        let selected = candidates.clone().find(|endpoint| endpoint.is_selected(head));
        selected.or_else(|| candidates.find(|endpoint| endpoint.selected_by.is_empty()))
    }

    /// The value of `Allow`, without a method that was just rejected.
    pub(super) fn allow(&self, rejected: Option<&Method>) -> String {
        let has = |method: &Method| {
            let method = if method == Method::HEAD { &Method::GET } else { method };
            method == Method::OPTIONS
                || self.endpoints.iter().any(|endpoint| endpoint.method == method)
        };
        let all = [
            Method::GET,
            Method::HEAD,
            Method::PUT,
            Method::POST,
            Method::PATCH,
            Method::DELETE,
            Method::OPTIONS,
        ];
        let allowed = all.iter().filter(|method| has(method) && Some(*method) != rejected);
        allowed.map(Method::as_str).collect::<Vec<_>>().join(", ")
    }

    /// The error for a method that the path does not support.
    pub(crate) fn reject(&self, method: &Method) -> Error {
        let allowed = self.allow(Some(method));
        let more =
            if self.path == "/" { format!("; see {}", paths::OPENAPI) } else { String::new() };
        Error::MethodNotAllowed(format!("{method} not allowed; use {allowed}{more}"))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::http::request::head::Origin;

    #[test]
    fn every_row_is_complete_and_can_be_reached() {
        let mut ids = BTreeSet::new();
        for endpoint in all() {
            assert!(ids.insert(endpoint.id), "{} is taken", endpoint.id);
            assert!(
                ![endpoint.id, endpoint.summary, endpoint.metric].contains(&""),
                "{}",
                endpoint.id
            );
            let path = endpoint.path.replace("{node}", "3").replace(['{', '}'], "");
            let query = endpoint.selected_by.first().map_or("", |parameter| parameter.name);
            let request =
                http::Request::builder().method(&endpoint.method).uri(format!("{path}?{query}"));
            let mut head =
                RequestHead::new(request.body(()).unwrap().into_parts().0, Origin::default());
            let route = Route::of(&mut head).unwrap();
            assert_eq!(route.select(&head).map(|found| found.id), Some(endpoint.id));
            assert!(route.endpoints.iter().all(|other| other.metric == endpoint.metric), "{path}");
        }
    }
}
