//! Requests that may change something: only the leader can run them.
//!
//! [`Change::parse`] checks the query and the headers, so that a wrong request is refused by the node that
//! the client asked, before its body is read or sent anywhere. [`Change::run`] runs it with its body.

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::Method;

use crate::error::{Error, Result};
use crate::http::handlers::batch as calls;
use crate::http::handlers::buckets;
use crate::http::handlers::cluster;
use crate::http::handlers::dry_run;
use crate::http::handlers::keys;
use crate::http::handlers::keys::KeyWrite;
use crate::http::handlers::script_call;
use crate::http::handlers::scripts;
use crate::http::handlers::tokens;
use crate::http::handlers::transaction;
use crate::http::leader::redirect::redeem_ticket;
use crate::http::request::body::BodyLimit;
use crate::http::request::head::RequestHead;
use crate::http::request::path::Target;
use crate::http::response::Outcome;
use crate::http::server::state::ServerState;
use crate::kv::{BucketName, ScriptMode, ScriptName};

/// A request that may change something, without its body.
pub(super) enum Change<'a> {
    WriteKey(KeyWrite<'a>),
    RunScript {
        bucket: &'a BucketName,
        name: &'a ScriptName,
    },
    /// Many calls, a line of the body for each.
    RunCalls {
        bucket: &'a BucketName,
    },
    UploadScript {
        bucket: &'a BucketName,
        name: &'a ScriptName,
        mode: ScriptMode,
    },
    RollBackScript {
        bucket: &'a BucketName,
        name: &'a ScriptName,
        version: u64,
    },
    DeleteScript {
        bucket: &'a BucketName,
        name: &'a ScriptName,
    },
    RunTransaction {
        bucket: &'a BucketName,
    },
    CreateBucket,
    SetPolicy {
        bucket: &'a BucketName,
    },
    DeleteBucket {
        bucket: &'a BucketName,
    },
    MintToken {
        bucket: &'a BucketName,
    },
    RevokeToken {
        bucket: &'a BucketName,
        id: &'a str,
    },
    /// A change of the cluster's members, or of its leader.
    ManageCluster(&'a Target),
}

impl<'a> Change<'a> {
    /// Returns the change that a request asks for; `None` if it changes nothing. The ticket of a script call
    /// is redeemed here.
    pub(super) fn parse(
        server: &ServerState,
        head: &RequestHead,
        target: &'a Target,
    ) -> Result<Option<Self>> {
        let change = match (target, &head.method) {
            (Target::Script(bucket, name), &Method::GET | &Method::POST) if runs_script(head) => {
                return Self::parse_script_call(server, head, bucket, name).map(Some);
            }
            (Target::Scripts(bucket), &Method::POST) if !dry_run::is_asked_for(head) => {
                calls::check(head)?;
                redeem_ticket(server, head)?;
                head.credential()?;
                return Ok(Some(Change::RunCalls { bucket }));
            }
            _ if head.reads() => return Ok(None),
            (Target::Key(bucket, key), method) if keys::is_write(method) => {
                let write = KeyWrite::parse(head, bucket, key)?;
                head.credential()?;
                return Ok(Some(Change::WriteKey(write)));
            }
            (target, method) if cluster::is_change(target, method) => {
                return Ok(Some(Change::ManageCluster(target)));
            }
            (Target::Script(bucket, name), &Method::PUT) => {
                Change::UploadScript { bucket, name, mode: scripts::parse_mode(head)? }
            }
            (Target::Script(bucket, name), &Method::DELETE) => {
                Change::DeleteScript { bucket, name }
            }
            (Target::Bucket(bucket), &Method::POST) => Change::RunTransaction { bucket },
            (Target::Root, &Method::POST) => Change::CreateBucket,
            (Target::Bucket(bucket), &Method::PATCH) => Change::SetPolicy { bucket },
            (Target::Keys(bucket), &Method::DELETE) => Change::DeleteBucket { bucket },
            (Target::Tokens(bucket), &Method::POST) => Change::MintToken { bucket },
            (Target::Token(bucket, id), &Method::DELETE) => Change::RevokeToken { bucket, id },
            _ => return Ok(None),
        };
        head.check_unconditional()?;
        // Strangers may create buckets: a credential is read there only if it is needed.
        if !matches!(change, Change::CreateBucket) {
            head.credential()?;
        }
        Ok(Some(change))
    }

    /// A call of a script, or with `?rollback=VERSION` a return to an earlier version of it.
    fn parse_script_call(
        server: &ServerState,
        head: &RequestHead,
        bucket: &'a BucketName,
        name: &'a ScriptName,
    ) -> Result<Self> {
        head.check_unconditional()?;
        if head.method == Method::POST
            && let Some(version) = head.query.text("rollback")
        {
            let version = version.parse().map_err(|_| {
                Error::invalid("`rollback` is a version, as GET …?versions lists them")
            })?;
            head.credential()?;
            return Ok(Change::RollBackScript { bucket, name, version });
        }
        redeem_ticket(server, head)?;
        head.credential()?;
        if head.query.flag("dry_run") {
            // Ignored, it would run for real what was only to be tried.
            let text = "`dry_run` takes a source: send it by POST to …/scripts/?dry_run";
            return Err(Error::invalid(text));
        }
        Ok(Change::RunScript { bucket, name })
    }

    /// The limit on the request's body.
    pub(super) fn body_limit(&self, server: &ServerState) -> BodyLimit {
        match self {
            Change::WriteKey(_) => BodyLimit { what: "a value", bytes: server.value_bytes_max },
            Change::RunScript { .. }
            | Change::RollBackScript { .. }
            | Change::DeleteScript { .. } => {
                BodyLimit { what: "a request body", bytes: server.value_bytes_max }
            }
            Change::UploadScript { .. } => scripts::SOURCE_LIMIT,
            // That of a line. The body has no limit.
            Change::RunTransaction { .. } | Change::RunCalls { .. } => transaction::BODY_LIMIT,
            Change::CreateBucket | Change::SetPolicy { .. } | Change::DeleteBucket { .. } => {
                buckets::BODY_LIMIT
            }
            Change::MintToken { .. } | Change::RevokeToken { .. } => tokens::BODY_LIMIT,
            Change::ManageCluster(_) => cluster::BODY_LIMIT,
        }
    }

    /// Runs the change on this node, which leads.
    pub(super) async fn run(
        &self,
        server: &ServerState,
        head: &RequestHead,
        body: Bytes,
    ) -> Outcome {
        // Frequent changes return early. The others are boxed: the future of each request is moved several
        // times, and has room for the largest handler that is not boxed.
        let rare: BoxFuture<'_, Outcome> = match self {
            Change::WriteKey(write) => return keys::write(server, head, write, body).await,
            Change::RunScript { bucket, name } => {
                return script_call::run(server, head, bucket, name, body).await;
            }
            // `dispatch` runs them, as their body is not read as a whole.
            Change::RunCalls { .. } => {
                async { Err(Error::Internal("no calls".to_owned()).into()) }.boxed()
            }
            Change::UploadScript { bucket, name, mode } => {
                scripts::upload(server, head, bucket, (name, *mode), body).boxed()
            }
            Change::RollBackScript { bucket, name, version } => {
                scripts::roll_back(server, head, bucket, (name, *version), body).boxed()
            }
            Change::DeleteScript { bucket, name } => {
                scripts::delete(server, head, bucket, name, body).boxed()
            }
            Change::RunTransaction { bucket } => {
                transaction::run(server, head, bucket, body).boxed()
            }
            Change::CreateBucket => buckets::create(server, head, body).boxed(),
            Change::SetPolicy { bucket } => {
                buckets::change_policy(server, head, bucket, body).boxed()
            }
            Change::DeleteBucket { bucket } => buckets::delete(server, head, bucket, body).boxed(),
            Change::MintToken { bucket } => tokens::mint(server, head, bucket, body).boxed(),
            Change::RevokeToken { bucket, id } => {
                tokens::revoke(server, head, bucket, id, body).boxed()
            }
            Change::ManageCluster(target) => cluster::change(server, head, target, body).boxed(),
        };
        rare.await
    }
}

/// Returns true if a GET or POST of a script's path runs the script. A GET may ask for something about it
/// instead.
fn runs_script(head: &RequestHead) -> bool {
    head.method != Method::GET || !asks_about_script(head)
}

/// Returns true if the query asks for something about a script, and not for a run of it.
fn asks_about_script(head: &RequestHead) -> bool {
    ["source", "versions", "metrics", "failures"].iter().any(|what| head.query.flag(what))
}

/// Returns true if a request may change something, so that its answer must say whether it was applied. A run
/// of a script may, whatever the method.
pub(super) fn may_change(head: &RequestHead, target: Option<&Target>) -> bool {
    match head.method {
        Method::PUT | Method::POST | Method::PATCH | Method::DELETE => true,
        Method::GET | Method::HEAD => {
            matches!(target, Some(Target::Script(..))) && !asks_about_script(head)
        }
        _ => false,
    }
}
