//! Binds, removes and lists hosts.

use http::header::HOST;
use kvdb_engine::features::apps::api::{BindHost, HostInfo};
use kvdb_engine::operations::hosts;
use kvdb_engine::operations::hosts::HostName;
use kvdb_rows::error::Error;
use kvdb_rows::kv::BucketName;

use crate::http::frontend::state::ServerState;
use crate::http::handlers::cluster::parse_json;
use crate::http::request::body::RequestBody;
use crate::http::request::head::{RequestHead, placeholder};
use crate::http::request::site::host_of_url;
use crate::http::response::format::{Format, format_rows};
use crate::http::response::{Outcome, from_result};

/// `PUT /-/hosts/HOST`.
pub(crate) async fn bind(
    server: &ServerState,
    head: &RequestHead,
    body: &mut RequestBody,
) -> Outcome {
    let host = HostName::parse(placeholder(&head.args.name)?)?;
    let BindHost { bucket } = parse_json(&body.read().await?, r#"{"bucket":"NAME"}"#)?;
    let members = server.node.database().raft().members();
    let advertised = members.iter().map(|member| host_of_url(&member.peer.url));
    if advertised
        .chain([head.header(&HOST).and_then(HostName::of_header)])
        .flatten()
        .any(|candidate| candidate == host)
    {
        let text = format!(
            "clients reach the cluster's API at {host}, which an app would hide: choose another name"
        );
        return Err(Error::Conflict(text).into());
    }
    from_result(server.node.database().bind_host(host, Some(BucketName::parse(&bucket)?)).await)
}

/// `DELETE /-/hosts/HOST`.
pub(crate) async fn remove(server: &ServerState, head: &RequestHead) -> Outcome {
    let host = HostName::parse(placeholder(&head.args.name)?)?;
    from_result(server.node.database().bind_host(host, None).await)
}

/// `GET /-/hosts`.
pub(crate) async fn list(server: &ServerState, head: &RequestHead) -> Outcome {
    let format = Format::of(head)?;
    let (view, _) = server.node.database().linearizable_view().await?;
    let bound = tokio::task::block_in_place(|| hosts::list(&*view))?.into_iter();
    let rows: Vec<_> = bound
        .map(|(host, binding)| HostInfo { host, bucket: binding.name.map(|name| name.to_string()) })
        .collect();
    let line = |row: &HostInfo| {
        format!("{} bucket={}", row.host, row.bucket.as_deref().unwrap_or_default())
    };
    Ok(format_rows(&rows, format, line)?)
}
