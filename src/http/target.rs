//! Finds the part of the interface that a request is for, and the limits that it must pass before it runs.
//!
//! A request to an [`app`] has no row in the endpoint table, and joins the others again in `dispatch`.

use http::Method;
use kvdb_core::error::Result;
use kvdb_core::kv::BucketName;

use crate::app;
use crate::endpoints::model::{Endpoint, Runs};
use crate::endpoints::{self, Route};
use crate::request::head::RequestHead;
use crate::request::site::Site;
use crate::server::access_log::Label;
use crate::server::rate::RateStatus;
use crate::server::state::ServerState;

/// The part of the interface that a request is for.
pub(crate) enum Target {
    App(Result<Site>),
    Api(Result<&'static Route>),
}

impl Target {
    /// Finds the target of a request. For the API, it also parses the arguments in the path.
    pub(crate) fn of(server: &ServerState, head: &mut RequestHead) -> Self {
        match app::find(server, head) {
            Some(site) => Target::App(site),
            None => Target::Api(head.override_method().and_then(|()| Route::of(head))),
        }
    }

    /// The endpoints of all targets.
    pub(crate) fn all_endpoints() -> impl Iterator<Item = &'static Endpoint> {
        endpoints::all().chain([&app::READ, &app::WRITE])
    }

    /// Its name in metrics and in the request log.
    pub(crate) fn label(&self) -> Label {
        let first = match self {
            Target::App(_) => return Label { metric: app::READ.metric, template: None },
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
            route.endpoints.iter().any(|endpoint| endpoint.metric == endpoints::moves::METRIC)
        };
        match self {
            _ if head.origin.hops > 0 => None,
            Target::App(site) => site.as_ref().ok().map(|site| &site.bucket),
            Target::Api(Ok(route)) if !is_about_move(route) => head.args.bucket.as_ref(),
            Target::Api(_) => None,
        }
    }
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
