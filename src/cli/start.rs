//! `kvdb start`: reads the configuration, runs a node and stops it.
//!
//! The first SIGTERM or SIGINT stops the node in order: `/readyz` answers 503, leadership is handed over,
//! requests are served for `--drain-seconds` more, open ones are answered, the node stops. A second signal
//! ends the process at once, which is as safe as a crash.

use std::io::IsTerminal;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::{Duration, Instant};

use kvdb_node::config::{Config, LogFormat, Options, OwnId};
use kvdb_node::member::{Environment, Force, Node};
use kvdb_replica::storage::{inaccessible_file, with_real_paths};
use kvdb_rows::error::Error;
use kvdb_rows::text::NOT_TEXT;
use kvdb_rows::{mutant, text};
use kvdb_server::start::{Server, runtime};
use rustix::fs::Mode;
use rustix::process::umask;
use tokio::runtime::Handle;
use tokio::signal::unix::{Signal, SignalKind};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{fmt, registry, reload};

use super::args::{Start, VERSION};
use super::crash;
use super::log_queue::LogQueue;
use super::terminal::error::CliError;
use super::terminal::io;
use super::terminal::signals::{Stop, listen};

/// Threads of the runtime that runs Raft. A commit is a dozen short tasks that wake one another: on one
/// thread that costs less than the tasks themselves, across threads it costs more. The runtime is apart from
/// the one for clients, so that heartbeats never wait for requests.
const RAFT_THREADS: usize = 1;
/// Exit code of a process that a second signal ends: 128 and the number of SIGINT, as shells have it.
pub(super) const INTERRUPTED: u8 = 130;
/// Time that blocking threads have to finish after the node has stopped.
const LINGER: Duration = Duration::from_secs(5);

/// Runs a node until a signal stops it or it fails.
pub(super) fn run(start: Start) -> Result<ExitCode, CliError> {
    let file = match &start.config {
        Some(path) => read(path)?,
        None => Options::default(),
    };

    let config = Config::settle(start.options, file)
        .map_err(|error| CliError::Usage(format!("the configuration is wrong:\n{error}")))?;
    if start.print_config {
        io::print(config.reference()?.as_bytes())?;
        return Ok(ExitCode::SUCCESS);
    }
    let log = LogQueue::start(std::io::stderr())
        .map_err(|error| CliError::Other(format!("cannot start the log's thread: {error}")))?;
    let set_filter = start_logging(&config, Arc::clone(&log));
    crash::log_fatal_signals(config.log_format);
    mutant::announce();
    if let Some(caution) = config.caution() {
        tracing::warn!("{caution}");
    }
    // The data directory may be a volume whose own mode this process cannot change.
    umask(umask(Mode::RWXO) | Mode::RWXO);
    let edge = runtime("edge", None)?;
    let raft = runtime("raft", Some(RAFT_THREADS))?;
    let force = start.force_new_cluster.then_some(Force { ignores_backup: start.ignore_backup });
    let served = edge.block_on(serve(&config, force, raft.handle(), &set_filter));
    // Nobody waits for the work on blocking threads any more. It ends with the process, as in a crash.
    let ended = Instant::now();
    edge.shutdown_timeout(LINGER);
    raft.shutdown_timeout(LINGER.saturating_sub(ended.elapsed()));
    log.drain(LINGER);
    served.map(|()| ExitCode::SUCCESS)
}

fn read(path: &std::path::Path) -> Result<Options, CliError> {
    let file = std::fs::read(path)
        .map_err(|error| CliError::Usage(format!("cannot read {}: {error}", path.display())))?;
    let text = text::decode(&file)
        .ok_or_else(|| CliError::Usage(format!("{}: {NOT_TEXT}", path.display())))?;
    Options::parse(&text).map_err(|error| CliError::Usage(format!("{}: {error}", path.display())))
}

/// Makes the filter of log lines from `--log`. There is a line for each request only if the filter names
/// `requests`: `info` alone does not turn them on.
fn filter(log: &str) -> Targets {
    // The text is valid: it was checked with the rest of the configuration.
    let requests = kvdb_server::http::frontend::access_log::REQUESTS;
    kvdb_node::config::log_filter(&format!("{requests}=off,{log}")).unwrap_or_default()
}

/// Replaces the filter of log lines.
type SetFilter = Box<dyn Fn(Targets)>;

/// Sends log lines to standard error, through its queue.
fn start_logging(config: &Config, log: Arc<LogQueue>) -> SetFilter {
    let (filter, handle) = reload::Layer::new(filter(&config.log));
    let filtered = registry().with(filter);
    let lines = fmt::layer().with_ansi(std::io::stderr().is_terminal()).with_writer(log);
    match config.log_format {
        LogFormat::Text => filtered.with(lines).init(),
        LogFormat::Json => filtered.with(lines.json()).init(),
    }
    // An error means that nothing is logged any more.
    Box::new(move |filter| handle.reload(filter).unwrap_or_default())
}

/// A node that has waited this long for its cluster counts as started, so that the other nodes can be started after it.
const CLUSTER_WAIT: std::time::Duration = std::time::Duration::from_secs(10);

async fn serve(
    config: &Config,
    force: Option<Force>,
    raft: &Handle,
    set_filter: &SetFilter,
) -> Result<(), CliError> {
    let failed = |error: Error| CliError::Other(explain(&error, config));
    let mut stop = Stop::listen()?;
    tokio::spawn(report_hangups(listen(SignalKind::hangup())?));
    let server = Server::open(config.clone(), force).await.map_err(failed)?;
    let (announce, announced) = tokio::sync::oneshot::channel::<Node>();
    tokio::spawn(async {
        let ready = async {
            let node = announced.await.ok();
            while !node.as_ref().is_some_and(Node::is_ready) {
                tokio::time::sleep(CLUSTER_WAIT / 500).await;
            }
        };
        _ = tokio::time::timeout(CLUSTER_WAIT, ready).await;
        notify_systemd();
    });
    let server = tokio::select! {
        started = server.start(raft.clone(), Environment::default()) => started.map_err(failed)?,
        () = stop.received() => {
            tracing::info!("stopped before it had started");
            return Ok(());
        }
    };
    tracing::info!(
        version = VERSION,
        node = server.node().id(),
        listen = server.config().listen,
        advertise = server.config().advertise(),
        data = %config.data().display(),
        "serving"
    );
    _ = announce.send(server.node().clone());
    let stopping = async move {
        stop.received().await;
        tracing::info!("stopping");
        tokio::spawn(async move {
            stop.received().await;
            std::process::exit(INTERRUPTED.into());
        });
    };
    let started = server.node().clone();
    let node = server.serve(Box::pin(stopping)).await.map_err(|reason| {
        if config.node_id == OwnId::Auto && started.status().cluster_id.is_empty() {
            start_with_another_id();
        }
        CliError::Other(reason)
    })?;
    // openraft takes it for an error that peers still call it after its end.
    set_filter(filter(&format!("{},openraft=off", config.log)));
    node.shutdown().await.map_err(failed)?;
    tracing::info!("stopped");
    Ok(())
}

/// Describes an error of the node. The operating system's own errors name no file.
fn explain(error: &Error, config: &Config) -> String {
    let text = with_real_paths(&error.to_string());
    match matches!(error, Error::Io(_)).then(|| inaccessible_file(config.data())).flatten() {
        Some(file) => format!(
            "{text}\nThis user may not read or write {}: give it the data directory, as with `chown -R USER {}`.",
            file.display(),
            config.data().display()
        ),
        None => text,
    }
}

/// Starts over in this process, because another node may have joined with the allocated ID, on which every part of a node
/// depends. Returns only after too many attempts.
fn start_with_another_id() {
    const ATTEMPT: &str = "_KVDB_JOIN_ATTEMPT";
    const ATTEMPTS_MAX: u32 = 4;
    let attempt = std::env::var(ATTEMPT).ok().and_then(|text| text.parse().ok()).unwrap_or(1_u32);
    if attempt < ATTEMPTS_MAX
        && let Ok(program) = std::env::current_exe()
    {
        tracing::warn!(attempt, "the node could not join: requesting another ID");
        let error = Command::new(program)
            .args(std::env::args_os().skip(1))
            .env(ATTEMPT, (attempt + 1).to_string())
            .exec();
        tracing::error!(%error, "the node could not start over");
    }
}

/// Operators send SIGHUP to reload certificates. Their files are polled anyway, so it only must not end the process.
async fn report_hangups(mut hangups: Signal) {
    while hangups.recv().await.is_some() {
        tracing::info!(
            "SIGHUP: changed certificates are reloaded within a second; other options need a restart"
        );
    }
}

/// Ends the start of a service with `Type=notify`, so that `systemctl restart` fails for a node that cannot start.
fn notify_systemd() {
    if let Some(socket) = std::env::var_os("NOTIFY_SOCKET")
        && let Err(error) = send_ready(&socket)
    {
        tracing::warn!(%error, "could not tell systemd that the node has started");
    }
}

fn send_ready(socket: &std::ffi::OsStr) -> std::io::Result<usize> {
    use socket2::{Domain, SockAddr, Socket, Type};
    let path = socket.to_string_lossy();
    // An `@` stands for the zero byte that begins an abstract address.
    let path = path.strip_prefix('@').map_or(path.to_string(), |name| format!("\0{name}"));
    Socket::new(Domain::UNIX, Type::DGRAM, None)?.send_to(b"READY=1", &SockAddr::unix(path)?)
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn requests_are_logged_only_if_the_filter_names_them() {
        for (log, expected) in
            [("error,kvdb=info", false), ("info", false), ("info,requests=info", true)]
        {
            let lines = registry().with(filter(log));
            let has = || tracing::enabled!(target: "requests", Level::INFO);
            assert_eq!(tracing::subscriber::with_default(lines, has), expected, "{log}");
        }
    }

    #[test]
    fn the_most_specific_directive_decides() {
        for (log, expected) in [
            ("error,kvdb=info", true),
            ("info,", true),
            ("warn, kvdb_replica=INFO", true),
            ("kvdb_replica", true),
            ("info,kvdb=warn", false),
            ("kvdb=info,kvdb_replica::raft=off", false),
            ("kvdb=info,kvdb=off", false),
            ("openraft=info", false),
            ("", false),
        ] {
            assert_eq!(
                filter(log).would_enable("kvdb_replica::raft", &Level::INFO),
                expected,
                "{log}"
            );
        }
    }
}
