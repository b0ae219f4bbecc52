//! `kvdb lock`: runs a command while it holds a lock.
//!
//! There are three processes. This one renews the lease, and sends each deadline to a supervisor, which runs the command.
//! If either of the two is killed or stopped, the other still ends the command in time. The command stays in the caller's
//! process group, so it can read the terminal and takes part in job control.

mod channel;
mod period;
mod platform;
mod signals;
mod supervisor;
mod tree;

use std::ffi::OsString;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::pin::pin;
use std::process::{Child, Command, ExitCode};
use std::time::Duration;

use clap::Args;
use kvdb_engine::api::ErrorCode;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use self::channel::{Channel, Message, POLL, now};
use self::period::Period;
use self::supervisor::{LOST, exit_code};
use crate::cli::client::{Client, Lease, LockOptions, Lost};
use crate::cli::terminal::connection::Connection;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::note;
use crate::cli::terminal::time::seconds;

pub(crate) const EXAMPLES: &str = "\
Examples:
  kvdb lock shop lock:deploy -- ./deploy.sh              wait for the lock, then run
  kvdb lock shop lock:report --wait 0 -- ./report.sh     run only if nobody else does
  kvdb lock shop lock:cron --once-per 1h -- ./job.sh     from cron on several hosts
  kvdb lock shop lock:db -- sh -c 'migrate --fence $KVDB_LOCK_TOKEN'

The command gets the fencing token in KVDB_LOCK_TOKEN. If the lock cannot be renewed, the command and its children get \
SIGTERM, then SIGKILL before the TTL ends. So do children that outlive the command. Name several nodes in --url to keep the \
lock through a failover.

Exit codes, besides the command's own and those of `kvdb --help`:
  75       the lock was still held after --wait
  76       the lock was lost, and the command was ended
  126      the command cannot be run
  127      the command was not found
  128 + N  signal N ended the command or the wait";

/// The exit code if the lock was not acquired in time.
const HELD: u8 = 75;
/// Maximum time to leave the line after a signal or a loss. The place expires anyway.
const LEAVE_TIME: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(crate) struct Lock {
    /// Name of the bucket.
    bucket: String,
    /// Name of the lock.
    name: String,
    /// The program and its arguments. No shell interprets them.
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
    /// Time after which the lock of a dead holder is free, from 1s to 1d.
    #[arg(long, value_name = "DURATION", default_value = "15s", value_parser = seconds)]
    ttl: u64,
    /// Give up if the lock is not free within this time. Default: wait without a limit.
    #[arg(long, value_name = "DURATION", value_parser = seconds)]
    wait: Option<u64>,
    /// Text that others see as the lock's value, such as this host's name.
    #[arg(long, value_name = "TEXT")]
    value: Option<String>,
    /// Keep waiting through an outage of the cluster. Without it, the command exits with 3 after about 15 s.
    #[arg(long)]
    unattended: bool,
    /// Skip the command if it has already succeeded in this period, on any host. Periods follow the UTC clock: 1h begins on the hour.
    #[arg(long, value_name = "DURATION", value_parser = period::length)]
    once_per: Option<u64>,
    /// Be the supervisor of another `kvdb lock`, which has passed this socket.
    #[arg(long, hide = true, value_name = "FD")]
    supervise: Option<i32>,
}

impl Lock {
    pub(crate) fn run(self, connection: &Connection) -> Result<ExitCode, CliError> {
        if !platform::IS_SUPPORTED {
            return Err(CliError::Other("`kvdb lock` needs Linux".to_owned()));
        }
        signals::catch();
        if let Some(descriptor) = self.supervise {
            let code = supervisor::run(descriptor, &self.command, Duration::from_secs(self.ttl));
            return code.map(ExitCode::from).map_err(failed);
        }
        let client = connection.client()?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(failed)?;
        let code = runtime.block_on(self.acquire_and_run(&client));
        // A hanging DNS lookup must not delay the exit.
        runtime.shutdown_background();
        code.map(ExitCode::from)
    }

    async fn acquire_and_run(&self, client: &Client) -> Result<u8, CliError> {
        let options = LockOptions {
            ttl: self.ttl,
            wait: self.wait.map(Duration::from_secs),
            value: self.value.clone().unwrap_or_default(),
        };
        let (bucket, stop) = (client.open_bucket(&self.bucket), Notify::new());
        let bucket = if self.unattended { bucket.unattended() } else { bucket };
        let period = self.once_per.map(|length| Period::current(&bucket, &self.name, length));
        let mut locking = pin!(bucket.lock_until(&self.name, &options, stop.notified()));
        let locked = tokio::select! {
            biased;
            signal = next_signal() => {
                stop.notify_one();
                if let Ok(Ok(lease)) = timeout(LEAVE_TIME, &mut locking).await {
                    let _ = timeout(LEAVE_TIME, lease.release()).await;
                }
                return Ok(exit_code(None, Some(signal)));
            }
            locked = &mut locking => locked,
        };
        match locked {
            Ok(lease) => self.run_under(lease, period).await,
            Err(error) if self.wait.is_some() && error.code() == Some(ErrorCode::Conflict) => {
                note(&format!(
                    "the lock `{}` is held: try again later, or wait longer with --wait",
                    self.name
                ));
                Ok(HELD)
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn run_under(&self, lease: Lease, period: Option<Period<'_>>) -> Result<u8, CliError> {
        if let Some(period) = &period {
            let is_done = period.is_done().await;
            if !matches!(is_done, Ok(false)) {
                let _ = timeout(LEAVE_TIME, lease.release()).await;
                return is_done.map(|_| 0);
            }
        }
        // A shell that has become this process may have left it children, such as those of `> >(tee log)`.
        let inherited = tree::descendants(&[]);
        let ended = self.follow_supervisor(&lease).await;
        if !matches!(ended, Ok(Ended::Exited(_))) {
            tree::kill_descendants(&inherited);
        }
        if let (Some(period), Ok(Ended::Exited(0))) = (period, &ended) {
            period.mark_done().await;
        }
        if matches!(ended, Ok(Ended::Lost)) {
            let cause = Lost { cause: lease.failure() };
            note(&format!("lost the lock `{}`, and ended the command: {cause}", self.name));
            let _ = timeout(LEAVE_TIME, lease.release()).await;
        } else if let Err(error) = lease.release().await {
            note(&format!("cannot release the lock, so it ends with its TTL: {error}"));
        }
        Ok(match ended.map_err(failed)? {
            Ended::Exited(code) | Ended::SupervisorKilled(code) => code,
            Ended::Lost => LOST,
        })
    }

    /// Starts the supervisor, and sends it deadlines and signals until it exits or the lease ends.
    async fn follow_supervisor(&self, lease: &Lease) -> io::Result<Ended> {
        // The clock is read first, so that a pause between the two can only make the deadline earlier.
        let deadline = || Message::Deadline(now() + lease.remaining());
        let (channel, other_end) = Channel::pair()?;
        channel.send(deadline());
        platform::adopt_orphans()?;
        let mut supervisor = self.spawn_supervisor(lease.token(), other_end.as_raw_fd())?;
        drop(other_end);
        loop {
            if let Some(status) = supervisor.try_wait()? {
                let code = exit_code(status.code(), status.signal());
                return Ok(match channel.receive() {
                    Some(Message::Lost) => Ended::Lost,
                    _ if status.signal().is_some() => Ended::SupervisorKilled(code),
                    _ => Ended::Exited(code),
                });
            }
            if lease.remaining().is_zero() {
                return Ok(Ended::Lost);
            }
            channel.send(deadline());
            while let Some(signal) = signals::take_to_forward() {
                channel.send(Message::Signal(signal));
            }
            sleep(POLL).await;
        }
    }

    fn spawn_supervisor(&self, token: u64, descriptor: i32) -> io::Result<Child> {
        // This path works even if an upgrade has replaced the binary during the wait.
        Command::new("/proc/self/exe")
            .arg0("kvdb")
            .args(["lock", self.bucket.as_str(), self.name.as_str()])
            .args([format!("--ttl={}", self.ttl), format!("--supervise={descriptor}")])
            .arg("--")
            .args(&self.command)
            .env("KVDB_LOCK_TOKEN", token.to_string())
            .spawn()
    }
}

/// The ways in which a supervised command ends.
enum Ended {
    /// It has exited with this code, and none of its children is left.
    Exited(u8),
    SupervisorKilled(u8),
    Lost,
}

async fn next_signal() -> i32 {
    loop {
        if let Some(signal) = signals::take() {
            return signal;
        }
        sleep(POLL).await;
    }
}

fn failed(error: io::Error) -> CliError {
    CliError::Other(format!("cannot supervise the command: {error}"))
}
