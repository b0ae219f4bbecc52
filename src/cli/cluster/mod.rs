//! `kvdb status` and `kvdb cluster …`: the members, and who leads.

pub(super) mod cert;
mod maintenance;
mod scrub;

use std::io::IsTerminal;
use std::time::Duration;

use clap::Subcommand;
use kvdb_engine::api::time::show;
use kvdb_engine::api::{BackupStatus, Health, MemberStatus, MemberVersion, Status, Versions};

use super::bucket::tokens::ClusterToken;
use super::terminal::error::CliError;
use super::terminal::io::{note, print, print_json};
use super::terminal::table::aligned;
use crate::cli::client::Client;

/// Time for the leader to add what only it knows to a status.
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Subcommand)]
pub(super) enum Cluster {
    /// Show the members.
    #[command(after_help = "Examples:\n  kvdb cluster list")]
    List {
        /// Print one JSON object.
        #[arg(long)]
        json: bool,
    },
    /// Add a node as a learner: it receives the log and does not vote.
    #[command(after_help = "Examples:\n  kvdb cluster add 10.0.0.4:7401")]
    Add {
        /// Peer address of the node, HOST:PORT.
        peer_addr: String,
    },
    /// Make a learner a voter.
    #[command(after_help = "Examples:\n  kvdb cluster promote 4")]
    Promote {
        /// Node id of the learner.
        id: u64,
    },
    /// Remove a node. Its node id cannot be used again.
    #[command(after_help = "Examples:\n  kvdb cluster remove 2")]
    Remove {
        /// Node id of the member.
        id: u64,
    },
    /// Test whether writes would continue without a node.
    ///
    /// Exits with 0 if so, and otherwise says why not. The result is valid only for now, so stop one node at a time.
    #[command(after_help = "Examples:\n  kvdb cluster can-stop 2 && systemctl restart kvdb")]
    CanStop {
        /// Node id of the member.
        id: u64,
    },
    /// Make a voter the leader.
    #[command(after_help = "Examples:\n  kvdb cluster transfer 3")]
    Transfer {
        /// Node id of the voter.
        id: u64,
    },
    /// Show the cluster version, or raise it after a rolling upgrade.
    #[command(after_help = "Examples:\n  kvdb cluster version\n  kvdb cluster version --raise")]
    Version {
        /// Raise it to the latest that all members support. This is irreversible and prevents a downgrade.
        #[arg(long)]
        raise: bool,
        /// Print one JSON object.
        #[arg(long)]
        json: bool,
    },
    /// Scrub all members: recompute the digests from the rows, and compare them.
    ///
    /// The nodes do it by themselves every --check-hours, too. It reads all data, slowly. Exits with 1 if a member differs.
    #[command(after_help = "Examples:\n  kvdb cluster check")]
    Check,
    /// Resync the node at --url from the leader.
    ///
    /// A corrupt node serves no reads until it is resynced. During the resync, the other voters must form a quorum.
    #[command(after_help = "Examples:\n  kvdb cluster renew --url 10.0.0.2:7400")]
    Renew,
    /// Make the node that --url names take a snapshot and purge its log.
    #[command(after_help = "Examples:\n  kvdb cluster snapshot --url 10.0.0.2:7400")]
    Snapshot,
    /// Erase deleted, overwritten and expired values from the files of all members, and free their space.
    ///
    /// The cluster keeps serving while each member rewrites all its data and purges its log. Watches cannot resume from before
    /// that. Exits with 0 only if every member has finished. Backups keep the old values until they are pruned.
    #[command(after_help = "Examples:\n  kvdb cluster compact")]
    Compact {
        /// Do not wait until the backup has copied the log. The backup then has a gap.
        #[arg(long)]
        ignore_backup: bool,
    },
    /// Return the buckets that were written by a clock in the future to the present.
    ///
    /// Correct the clocks first. Expired keys stay deleted. Work queues, retries and repeating jobs continue from now on. Other deadlines
    /// keep their dates, even if the wrong time has set them.
    #[command(after_help = "Examples:\n  kvdb cluster reset-time")]
    ResetTime,
    /// Create, list and revoke tokens that may do a part of the admin key's work.
    #[command(subcommand)]
    Token(ClusterToken),
}

impl Cluster {
    pub(super) async fn run(self, client: &Client) -> Result<(), CliError> {
        let status = match self {
            Cluster::Token(token) => return token.run(client).await,
            Cluster::List { json: true } => return print_json(&client.status().await?),
            Cluster::List { json: false } => client.status().await?,
            Cluster::Add { peer_addr } => client.add_member(&peer_addr).await?,
            Cluster::Promote { id } => client.promote(id).await?,
            Cluster::Remove { id } => client.remove(id).await?,
            Cluster::CanStop { id } => {
                client.can_stop(id).await?;
                return print(format!("node {id} can stop: writes would continue\n").as_bytes());
            }
            Cluster::Transfer { id } => {
                let status = client.transfer(id).await?;
                if status.members.iter().any(|member| member.id == id && member.avoids_leading) {
                    note(&format!(
                        "warning: node {id} has --avoid-leading, so it hands over again as soon as a voter without that option can lead"
                    ));
                }
                status
            }
            Cluster::Snapshot => client.snapshot().await?,
            Cluster::Compact { ignore_backup } => {
                return maintenance::compact(client, ignore_backup).await;
            }
            Cluster::ResetTime => return maintenance::reset_time(client).await,
            Cluster::Check => return scrub::check(client).await,
            Cluster::Renew => return scrub::resync(client).await,
            Cluster::Version { raise, json } => {
                let mut versions = client.versions().await?;
                if raise {
                    versions = check_raised(versions.version, client.raise_version().await?)?;
                }
                return match json {
                    true => print_json(&versions),
                    false => print(versions_text(&versions).as_bytes()),
                };
            }
        };
        print(members_text(&status).as_bytes())
    }
}

/// `kvdb status`. Fails if nothing can be written.
pub(super) async fn print_status(client: &Client, json: bool) -> Result<(), CliError> {
    let mut status = client.status().await?;
    if let Some(url) =
        status.leader_url.as_deref().filter(|_| status.leader != Some(status.node_id))
        && let Ok(Ok(leader)) = tokio::time::timeout(LEADER_TIMEOUT, client.at(url).status()).await
    {
        status.backup = leader.backup.or(status.backup);
        status.warnings.extend(leader.warnings);
    }
    match json {
        true => print_json(&status)?,
        false => print(status_text(&status, std::io::stdout().is_terminal()).as_bytes())?,
    }
    if status.has_quorum == Some(true) {
        return Ok(());
    }
    Err(CliError::NoWrites(status.no_quorum_reason.unwrap_or("no node leads".to_owned())))
}

fn status_text(status: &Status, for_people: bool) -> String {
    let leader = match (status.leader, &status.leader_url) {
        (Some(id), Some(url)) => format!("node {id} at {url}"),
        (Some(id), None) => format!("node {id}"),
        (None, _) => "none".to_owned(),
    };
    let mut text = format!(
        "node      {} ({})\nleader    {leader}\nterm      {}\napplied   {} of {}\nsnapshot  {} \
         (log purged to {})\ncluster   {}\n",
        status.node_id,
        status.state,
        status.term,
        status.applied_index,
        status.last_log_index,
        status.snapshot_index,
        status.purged_index,
        status.cluster_id,
    );
    text.extend(status.backup.as_ref().map(backup_text));
    text.extend(status.warnings.values().map(|warning| format!("warning   {warning}\n")));
    text.extend(status.failed_jobs.filter(|failed| *failed > 0).map(|failed| {
        format!("jobs      {failed} failed; `kvdb bucket list` shows in which buckets\n")
    }));
    // Programs may count lines, so piped output has this line only if something is wrong.
    let health = status.health.as_ref().filter(|health| for_people || !health.reasons.is_empty());
    text.extend(health.map(|health| verdict_text(health, status)));
    for MemberStatus { id, progress, .. } in &status.members {
        text.extend(progress.iter().map(|task| format!("progress  node {id}, {task}\n")));
    }
    text += &if for_people { members_table(status) } else { members_lines(status) };
    text
}

fn verdict_text(health: &Health, status: &Status) -> String {
    let tolerance = match health.failure_tolerance {
        _ if status.has_quorum == Some(false) => String::new(),
        0 => ", no voter may fail".to_owned(),
        1 => ", 1 voter may fail".to_owned(),
        voters => format!(", {voters} voters may fail"),
    };
    let messages = health.reasons.iter().map(|reason| &reason.message);
    let new = messages.filter(|message| !status.warnings.values().any(|shown| shown == *message));
    let reasons: String = new.map(|message| format!("reason    {message}\n")).collect();
    format!("health    {}{tolerance}\n{reasons}", health.state)
}

fn backup_text(backup: &BackupStatus) -> String {
    let failure = backup.failure.iter().map(|why| format!(", and is failing: {why}"));
    let failure: String = failure.collect();
    let verified = match (backup.verified_at.map(show), &backup.verify_failure) {
        (Some(at), Some(problem)) => format!("{at}, FAILED: {problem}"),
        (Some(at), None) => at,
        (None, _) => "not yet".to_owned(),
    };
    match backup.restorable_until.is_none() {
        true => format!("backup    none yet after {} s{failure}\n", backup.age_seconds),
        false => format!("backup    {} s old{failure}\nverified  {verified}\n", backup.age_seconds),
    }
}

/// The members with their health, in columns.
fn members_table(status: &Status) -> String {
    let columns: Vec<_> = ["id", "role", "leads"]
        .into_iter()
        .chain(HEALTH)
        .chain(["peers", "clients"])
        .chain(SPEED)
        .collect();
    let row = |member: &MemberStatus| {
        let place = [member.id.to_string(), member.role.clone(), leads(status, member).to_owned()];
        let addresses = [member.peer_addr.clone(), member.url.clone()];
        place.into_iter().chain(health(member)).chain(addresses).chain(speed(member)).collect()
    };
    aligned(&columns, &status.members.iter().map(row).collect::<Vec<_>>())
}

/// The members as `kvdb cluster list` has them, which programs may read; behind each its health as NAME=VALUE.
fn members_lines(status: &Status) -> String {
    let health = status.members.iter().map(|member| {
        let cells = HEALTH.iter().zip(health(member)).chain(SPEED.iter().zip(speed(member)));
        cells.map(|(name, cell)| format!(" {name}={cell}")).collect::<String>()
    });
    let text = members_text(status);
    let behind = std::iter::once(String::new()).chain(health);
    text.lines().zip(behind).map(|(line, more)| format!("{line}{more}\n")).collect()
}

/// The names of what [`health`] tells.
const HEALTH: [&str; 7] = ["state", "heard", "lag", "disk", "version", "certificate", "data"];

/// Says if a member is alive, when it was heard, how many entries it lacks, the space left on its disk, the version of
/// its binary, the day on which its certificate ends, and the result of the last check of its data.
fn health(member: &MemberStatus) -> [String; 7] {
    let alive = member.alive.map(|alive| if alive { "alive" } else { "silent" }.to_owned());
    let heard = member.silent_ms.map(|ms| format!("{}s", ms / 1000));
    let day = |ms| show(ms).chars().take_while(|letter| *letter != 'T').collect();
    [
        alive,
        heard,
        member.lag_entries.map(|entries| entries.to_string()),
        member.disk_free_bytes.map(size),
        member.version.clone(),
        member.certificate_ends_at.map(day),
        member.data.map(|data| data.to_string()),
    ]
    .map(|cell| cell.unwrap_or("-".to_owned()))
}

/// The names of the cells of [`speed`]. They come last, so that the other columns keep their positions.
const SPEED: [&str; 2] = ["rtt", "sync"];

fn speed(member: &MemberStatus) -> [String; 2] {
    let whole = |ms: Option<u64>| ms.map_or("-".to_owned(), |ms| format!("{ms}ms"));
    let short = member
        .round_trip_us
        .filter(|us| *us < 10_000)
        .map(|us| format!("{:.1}ms", us.div_ceil(100) as f64 / 10.0));
    [short.unwrap_or_else(|| whole(member.round_trip_ms)), whole(member.sync_ms)]
}

/// Shows a number of bytes, rounded down.
fn size(bytes: u64) -> String {
    match bytes >> 30 {
        0 => format!("{}MiB", bytes >> 20),
        gib => format!("{gib}GiB"),
    }
}

fn leads(status: &Status, member: &MemberStatus) -> &'static str {
    if status.leader == Some(member.id) { "yes" } else { "-" }
}

/// Fails if a member has held the version back. Such a member reports success itself, since it knows no later version.
fn check_raised(before: u32, after: Versions) -> Result<Versions, CliError> {
    let is_ahead = |member: &MemberVersion| member.version > Some(after.version);
    match after.members.iter().find(|member| !is_ahead(member)) {
        Some(MemberVersion { id, .. })
            if after.version == before && after.members.iter().any(is_ahead) =>
        {
            Err(CliError::Other(format!(
                "the version stays {before}: start node {id} with the new binary first"
            )))
        }
        _ => Ok(after),
    }
}

fn versions_text(versions: &Versions) -> String {
    let hint = match versions.common {
        Some(common) if common > versions.version => {
            format!(
                "; all members know {common}: raise it with --raise once nobody wants to go back"
            )
        }
        _ => String::new(),
    };
    let mut text = format!("the cluster works by version {}{hint}\n", versions.version);
    text += &format!("{:<6}knows\n", "id");
    for MemberVersion { id, version } in &versions.members {
        let version = version.map_or("no answer".to_owned(), |version| version.to_string());
        text += &format!("{id:<6}{version}\n");
    }
    text
}

fn members_text(status: &Status) -> String {
    let mut text = format!("{:<6}{:<9}{:<8}{:<24}{}\n", "id", "role", "leads", "peers", "clients");
    for member in &status.members {
        let leads = leads(status, member);
        text += &format!(
            "{:<6}{:<9}{leads:<8}{:<24}{}\n",
            member.id, member.role, member.peer_addr, member.url
        );
    }
    text
}

#[cfg(test)]
mod tests {
    use kvdb_engine::api::DataState;

    use super::*;

    #[test]
    fn a_raise_fails_only_if_a_member_holds_it_back() {
        let check = |before, known: [Option<u32>; 2]| {
            let members =
                known.into_iter().zip(1..).map(|(version, id)| MemberVersion { id, version });
            let after = Versions { version: 8, common: None, members: members.collect() };
            check_raised(before, after).err().map(|error| error.to_string())
        };
        for held in [Some(8), None] {
            assert!(check(8, [Some(9), held]).unwrap().contains("node 2 "));
            assert_eq!(check(8, [Some(8), held]), None, "there is nothing to raise");
            assert_eq!(check(7, [Some(9), held]), None, "it has risen");
        }
    }

    fn status() -> Status {
        let member = |id: u64| MemberStatus {
            id,
            role: "voter".to_owned(),
            peer_addr: format!("127.0.0.1:74{id}1"),
            url: format!("http://127.0.0.1:74{id}0"),
            ..MemberStatus::default()
        };
        let known = MemberStatus {
            alive: Some(false),
            silent_ms: Some(75_999),
            lag_entries: Some(7),
            round_trip_ms: Some(0),
            round_trip_us: Some(260),
            sync_ms: Some(2),
            version: Some("0.2.0".to_owned()),
            disk_free_bytes: Some(700 << 20),
            disk_size_bytes: Some(4 << 30),
            certificate_ends_at: Some(1_000_000_000_000),
            data: Some(DataState::Sound),
            ..member(1)
        };
        Status {
            health: None,
            failed_jobs: None,
            backup: None,
            warnings: [].into(),
            cluster_id: "c".to_owned(),
            node_id: 1,
            state: "follower".to_owned(),
            leader: Some(2),
            leader_url: Some("http://127.0.0.1:7420".to_owned()),
            term: 3,
            last_log_index: 12,
            committed_index: 11,
            applied_index: 11,
            snapshot_index: 0,
            purged_index: 0,
            has_quorum: Some(true),
            no_quorum_reason: None,
            renewal_failure: None,
            members: vec![known, member(2)],
        }
    }

    #[test]
    fn people_get_aligned_columns() {
        let expected = "\
node      1 (follower)
leader    node 2 at http://127.0.0.1:7420
term      3
applied   11 of 12
snapshot  0 (log purged to 0)
cluster   c
id  role   leads  state   heard  lag  disk    version  certificate  data   peers           clients                rtt    sync
1   voter  -      silent  75s    7    700MiB  0.2.0    2001-09-09   sound  127.0.0.1:7411  http://127.0.0.1:7410  0.3ms  2ms
2   voter  yes    -       -      -    -       -        -            -      127.0.0.1:7421  http://127.0.0.1:7420  -      -
";
        assert_eq!(status_text(&status(), true), expected);
    }

    #[test]
    fn only_people_are_told_that_all_is_well() {
        let health = Health { state: "healthy".to_owned(), failure_tolerance: 1, reasons: vec![] };
        let healthy = Status { health: Some(health), ..status() };
        assert!(status_text(&healthy, true).contains("\nhealth    healthy, 1 voter may fail\nid "));
        assert_eq!(status_text(&healthy, false), status_text(&status(), false));
    }

    #[test]
    fn programs_get_the_health_behind_the_columns_of_version_0_1() {
        let expected = "\
id    role     leads   peers                   clients
1     voter    -       127.0.0.1:7411          http://127.0.0.1:7410 state=silent heard=75s lag=7 \
disk=700MiB version=0.2.0 certificate=2001-09-09 data=sound rtt=0.3ms sync=2ms
2     voter    yes     127.0.0.1:7421          http://127.0.0.1:7420 state=- heard=- lag=- \
disk=- version=- certificate=- data=- rtt=- sync=-
";
        assert_eq!(members_lines(&status()), expected);
    }
}
