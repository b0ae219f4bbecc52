//! Checks the target before a move changes anything.

use std::time::Duration;

use futures::future::join_all;
use kvdb_engine::api::ErrorCode;
use kvdb_engine::api::address::is_loopback;
use kvdb_engine::features::moves::api::{BucketStatus, MoveStatus};
use tokio::time::timeout;

use super::Result;
use super::driver::Mover;
use super::patience::Patience;
use super::phase::{Phase, bucket_of};
use crate::cli::client::Client;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{count, note};

const PROBE_TIME_MAX: Duration = Duration::from_secs(5);

pub(super) async fn before_move(
    mover: &Mover<'_>,
    allows_http: bool,
    checks_space: bool,
) -> Result<()> {
    if let Err(error) = mover.target.move_status(mover.bucket).await
        && !matches!(error.code(), Some(ErrorCode::Unauthorized | ErrorCode::Forbidden))
    {
        note(
            "the target does not respond as expected: check that --to has its client URLs, without a path",
        );
    }
    let (phase, source, target) = Patience::default().repeat(async || mover.read().await).await?;
    let (bucket, is_new) =
        (bucket_of(&source, mover.bucket)?, matches!(phase, Phase::New(_) | Phase::Outdated(_)));
    let exposed = mover.urls.iter().chain(mover.source.urls()).find(|url| is_exposed(url));
    if let Some(url) = exposed.filter(|_| is_new && !allows_http) {
        return Err(CliError::Usage(format!(
            "the bucket's secrets would travel to or from {url} without TLS: use https, or pass --allow-http"
        )));
    }
    if mover.forwards == Some(true) {
        if !target.settings.trusts_proxies {
            let why = "--forward needs --trusted-proxies at the target, with the addresses of the source's nodes: otherwise all clients seem to be one";
            return Err(CliError::Other(why.to_owned()));
        }
        check_forwarding(mover, &target.cluster).await?;
    }
    if !is_new {
        return Ok(());
    }
    check_target(bucket, &source, &target)?;
    if checks_space {
        let kept = target
            .bucket
            .as_ref()
            .filter(|_| matches!(phase, Phase::New(_)))
            .map_or(0, |bucket| bucket.meta.counts.all_bytes());
        check_room(
            &mover.target,
            mover.bucket,
            bucket.meta.counts.all_bytes().saturating_sub(kept),
        )
        .await?;
    }
    for host in Patience::default().repeat(async || Ok(mover.target.hosts().await?)).await? {
        if let Some(other) =
            host.bucket.filter(|other| other != mover.bucket && bucket.hosts.contains(&host.host))
        {
            return Err(CliError::Other(format!(
                "the target has bound {} to the bucket `{other}`: run `kvdb host remove` there",
                host.host
            )));
        }
    }
    warnings(&source, &target).for_each(|warning| note(&format!("warning: {warning}")));
    let (counts, rest) = (
        bucket.meta.counts,
        if mover.forwards == Some(true) { "are forwarded" } else { "get 421" },
    );
    mover.confirm(&format!(
        "Move `{}`, with {} and {} MiB, to {}? Afterwards, requests to the old address {rest}.",
        mover.bucket,
        count(counts.keys, "key"),
        counts.bytes >> 20,
        mover.urls.join(",")
    ))
}

/// Each node of the source has its own address, and perhaps its own view of the network. One that is down cannot be asked.
async fn check_forwarding(
    Mover { source, bucket, urls, .. }: &Mover<'_>,
    target: &str,
) -> Result<()> {
    source.probe_forwarding(bucket, urls, Some(target)).await?;
    let probe = async |url: &String| {
        timeout(PROBE_TIME_MAX, source.only_at(url).probe_forwarding(bucket, urls, Some(target)))
            .await
    };
    let mut errors = join_all(source.urls().iter().map(probe))
        .await
        .into_iter()
        .filter_map(|probed| probed.ok()?.err());
    errors
        .find(|error| error.code() == Some(ErrorCode::Conflict))
        .map_or(Ok(()), |error| Err(error.into()))
}

/// Fails unless a cluster's disks have room for this many more bytes.
pub(super) async fn check_room(target: &Client, bucket: &str, bytes: u64) -> Result<()> {
    let room = Patience::default().repeat(async || Ok(target.room(bucket).await?)).await?;
    let (room, needed, url) = (room >> 20, bytes >> 20, target.urls().join(","));
    if needed <= room {
        return Ok(());
    }
    let remedy = "enlarge its disks, or pass --skip-space-check if the data compresses well";
    Err(CliError::Other(format!(
        "the copy needs {needed} MiB, and the target {url} has space for {room} MiB: {remedy}"
    )))
}

fn is_exposed(url: &str) -> bool {
    url::Url::parse(url)
        .is_ok_and(|url| url.scheme() == "http" && !url.host_str().is_some_and(is_loopback))
}

fn check_target(bucket: &BucketStatus, source: &MoveStatus, target: &MoveStatus) -> Result<()> {
    let fail = |text: String| Err(CliError::Other(text));
    if source.version != target.version {
        return fail(format!(
            "the source has cluster version {} and the target {}, but a move needs the same: upgrade, and run `kvdb cluster version --raise`",
            source.version, target.version
        ));
    }
    if source.now.max(bucket.meta.now) > target.now + target.settings.clock_skew_max_ms {
        return fail("the bucket's time is ahead of the target's clock by more than --clock-skew-max-ms: correct the clocks".to_owned());
    }
    for (option, used) in [
        ("--bucket-keys-max", bucket.meta.counts.keys),
        ("--bucket-bytes-max", bucket.meta.counts.bytes),
    ] {
        if target
            .settings
            .limits
            .iter()
            .any(|(limit_option, max)| limit_option == option && (1..used).contains(max))
        {
            return fail(format!(
                "the bucket exceeds the target's {option}: raise it to more than {used}"
            ));
        }
    }
    Ok(())
}

/// The ways in which the target is stricter than the source.
fn warnings<'s>(
    source: &'s MoveStatus,
    target: &'s MoveStatus,
) -> impl Iterator<Item = String> + use<'s> {
    let (of_source, other) = (&source.settings, &target.settings);
    let is_lower = |at_source: u64, other: u64| other > 0 && (at_source == 0 || other < at_source);
    let limits = of_source
        .limits
        .iter()
        .zip(&other.limits)
        .filter(move |((_, at_source), (_, other))| is_lower(*at_source, *other));
    let networks =
        of_source.outbound_allow.iter().filter(|network| !other.outbound_allow.contains(network));
    let has_no_backup = source.backed_up_until.is_some() && target.backed_up_until.is_none();
    limits
        .map(|(_, (option, max))| format!("the target has a lower {option}: {max}"))
        .chain(
            networks
                .map(|network| format!("the target's --outbound-allow does not list {network}")),
        )
        .chain(
            (of_source.runs_jobs && !other.runs_jobs).then(|| "the target runs no jobs".to_owned()),
        )
        .chain(has_no_backup.then(|| "the target has no --backup-to".to_owned()))
}

#[cfg(test)]
mod tests {
    use kvdb_engine::features::moves::api::MoveSettings;
    use kvdb_rows::kv::placement::Birth;
    use kvdb_rows::kv::{BucketId, BucketMeta, Counts, Placement};

    use super::*;

    fn cluster(keys_max: u64) -> MoveStatus {
        let settings = MoveSettings {
            limits: vec![("--bucket-keys-max".to_owned(), keys_max)],
            clock_skew_max_ms: 10,
            ..MoveSettings::default()
        };
        MoveStatus {
            cluster: String::new(),
            version: 5,
            now: 100,
            backed_up_until: None,
            settings,
            bucket: None,
        }
    }

    #[test]
    fn an_unfit_target_is_rejected_and_a_stricter_one_reported() {
        let meta =
            BucketMeta { counts: Counts { keys: 5, ..Counts::default() }, ..BucketMeta::default() };
        let birth = Birth { cluster: String::new(), bucket: BucketId(1) };
        let bucket = BucketStatus {
            id: BucketId(1),
            meta,
            placement: Placement::default(),
            birth,
            hosts: Vec::new(),
        };
        for (target, why) in [
            (MoveStatus { version: 4, ..cluster(0) }, "cluster version"),
            (MoveStatus { now: 89, ..cluster(0) }, "correct the clocks"),
            (cluster(4), "--bucket-keys-max"),
        ] {
            assert!(
                check_target(&bucket, &cluster(0), &target).unwrap_err().to_string().contains(why),
                "{why}"
            );
        }
        assert!(check_target(&bucket, &cluster(0), &cluster(5)).is_ok());
        assert_eq!(
            [(0, 5), (5, 0), (5, 5), (6, 5)].map(|(at_source, other)| warnings(
                &cluster(at_source),
                &cluster(other)
            )
            .count()),
            [1, 0, 0, 1]
        );
    }

    #[test]
    fn only_plain_http_beyond_loopback_is_exposed() {
        let urls = [
            "http://192.0.2.1:1",
            "http://example.test",
            "https://example.test",
            "http://[::1]:1",
            "http://localhost:1",
        ];
        assert_eq!(urls.map(is_exposed), [true, true, false, false, false]);
    }
}
