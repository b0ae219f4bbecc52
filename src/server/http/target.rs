//! Finds the part of the interface that a request is for, and the limits that it must pass before it runs.
//!
//! A request to an [app](apps) has no row in the endpoint table, and joins the others again in `dispatch`.

use std::sync::Arc;
use std::time::Instant;

use axum::body::Body;
use axum::response::Response;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::Method;
use kvdb_rows::error::Result;
use kvdb_rows::kv::BucketName;

use crate::features::{apps, moves};
use crate::http::endpoints;
use crate::http::endpoints::Route;
use crate::http::endpoints::model::{Endpoint, Runs};
use crate::http::frontend::access_log;
use crate::http::frontend::access_log::Label;
use crate::http::frontend::rate::RateStatus;
use crate::http::frontend::state::ServerState;
use crate::http::request::head::RequestHead;
use crate::http::request::site::Site;

/// The part of the interface that a request is for.
pub(crate) enum Target {
    App(Result<Site>),
    Api(Result<&'static Route>),
}

impl Target {
    /// Finds the target of a request. For the API, it also parses the arguments in the path.
    pub(crate) fn of(server: &ServerState, head: &mut RequestHead) -> Self {
        match apps::find(server, head) {
            Some(site) => Target::App(site),
            None => Target::Api(head.override_method().and_then(|()| Route::of(head))),
        }
    }

    /// The endpoints of all targets.
    pub(crate) fn all_endpoints() -> impl Iterator<Item = &'static Endpoint> {
        endpoints::all().chain([&apps::READ, &apps::WRITE])
    }

    /// Its name in metrics and in the request log.
    pub(crate) fn label(&self) -> Label {
        let first = match self {
            Target::App(_) => return Label { metric: apps::READ.metric, template: None },
            Target::Api(route) => route.as_ref().ok().and_then(|route| route.endpoints.first()),
        };
        Label {
            metric: first.map_or("none", |endpoint| endpoint.metric),
            template: first.map(|endpoint| endpoint.path),
        }
    }

    /// Returns false also for the GET of a script or an app, which may write.
    pub(crate) fn only_reads(&self, head: &RequestHead) -> bool {
        matches!(self, Target::Api(Ok(route)) if route.select(head).is_some_and(|endpoint| !endpoint.may_write()))
    }

    /// Responds to a client's request if its bucket has moved. It takes the body only to send it on.
    pub(crate) async fn forward_if_moved(
        &self,
        server: &ServerState,
        head: &RequestHead,
        body: &mut Body,
        began: Instant,
    ) -> Option<Response> {
        let bucket =
            self.bucket(head).filter(|bucket| server.node.database().unserved(bucket).is_some())?;
        let is_read = self.only_reads(head);
        let response =
            moves::forwarding::forward(server, head, bucket, body, is_read).boxed().await?;
        let label = Label { metric: "moved", template: None };
        access_log::write(head, label, response.status().as_u16(), began.elapsed());
        Some(response)
    }

    /// Counts the client's connection for the request's bucket.
    pub(crate) fn assign_connection(&self, server: &ServerState, head: &RequestHead) -> Result<()> {
        let Some((slot, bucket)) = head.origin.connection.as_ref().zip(self.bucket(head)) else {
            return Ok(());
        };
        server.admission.connections.get_or_init(|| slot.shares());
        slot.assign(bucket).or_else(|full| match self {
            Target::Api(Ok(route))
                if route.select(head).is_some_and(Endpoint::is_administrative) =>
            {
                Ok(())
            }
            _ => Err(full),
        })
    }

    /// The bucket that a client's request uses.
    pub(crate) fn bucket<'t>(&'t self, head: &'t RequestHead) -> Option<&'t BucketName> {
        let is_about_move = |route: &Route| {
            route.endpoints.iter().any(|endpoint| endpoint.metric == moves::endpoints::METRIC)
        };
        match self {
            _ if head.origin.hops > 0 => None,
            Target::App(site) => site.as_ref().ok().map(|site| &site.bucket),
            Target::Api(Ok(route)) if !is_about_move(route) => head.args.bucket.as_ref(),
            Target::Api(_) => None,
        }
    }
}

/// Runs a request to an app.
pub(crate) fn serve_app<'r>(
    server: &'r Arc<ServerState>,
    head: &'r mut RequestHead,
    site: Result<Site>,
    body: &'r mut Body,
) -> BoxFuture<'r, Response> {
    apps::serve(server, head, site, body).boxed()
}

/// Counts a request to the API against its caller's rate. One that keeps a lease has a further allowance, so that
/// other traffic cannot cost its caller the lease.
pub(crate) fn count_rate(
    server: &ServerState,
    head: &RequestHead,
    route: Option<&Route>,
    endpoint: Option<&Endpoint>,
) -> Option<RateStatus> {
    let first = route.and_then(|route| route.endpoints.first());
    if head.method == Method::OPTIONS || first.is_some_and(|endpoint| endpoint.runs == Runs::Probe)
    {
        return None;
    }
    match server.rates.count(head)? {
        status if status.check().is_err() && endpoint.is_some_and(Endpoint::continues_lease) => {
            server.lease_rates.count(head)
        }
        status => Some(status),
    }
}
