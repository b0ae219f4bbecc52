//! `kvdb lock`: its exit codes, signals and terminal, and that no process of the command outlives the lock.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::launch::Launch;
use cluster_tests::process;
use cluster_tests::scenario::Scenario;
use cluster_tests::wait::{self, holds};
use nix::pty::openpty;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const PATIENCE: Duration = Duration::from_secs(30);
/// Ignores SIGTERM, as does its daemon, which has another session and no parent. Writes both IDs, and the supervisor's.
const STUBBORN: &str = "trap '' TERM; (setsid sleep 60 & echo $! >daemon); echo $PPID >supervisor; echo $$ >ready; exec sleep 60";

/// A `kvdb lock` of the lock `l` in the bucket `b`. It is killed when it is dropped.
pub(crate) struct Locker {
    child: Child,
    dir: PathBuf,
}

impl Locker {
    /// Runs a shell script under the lock, in a new directory.
    pub(crate) fn start(scenario: &Scenario, urls: &str, options: &[&str], script: &str) -> Self {
        let arguments = [options, &["--", "sh", "-c", script][..]].concat();
        Self::start_under(scenario, urls, (&[], Stdio::null()), &arguments)
    }

    fn start_under(
        scenario: &Scenario,
        urls: &str,
        (wrapper, stdin): (&[&str], Stdio),
        arguments: &[&str],
    ) -> Self {
        let dir = tempfile::tempdir_in(scenario.dir()).unwrap().keep();
        // The test runner may ignore some signals, and `kvdb lock` would keep that.
        let child = Command::new("env")
            .arg("--default-signal")
            .args(wrapper)
            .arg(process::binary())
            .args(["lock", "b", "l", "--url", urls])
            .args(arguments)
            .env_remove("KVDB_KEY")
            .stdin(stdin)
            .current_dir(&dir)
            .spawn();
        Locker { child: child.unwrap(), dir }
    }

    /// Waits until the script has written a whole line to a file.
    pub(crate) async fn read(&self, file: &str) -> String {
        wait::until(file, PATIENCE, async || {
            let text = fs::read_to_string(self.dir.join(file)).unwrap_or_default();
            text.strip_suffix('\n').map(str::to_owned).ok_or_else(|| "no line".to_owned())
        })
        .await
    }

    pub(crate) fn signal(&self, signal: Signal) {
        kill(Pid::from_raw(self.child.id() as i32), signal).unwrap();
    }

    pub(crate) async fn code(&mut self) -> Option<i32> {
        let exited = async || self.child.try_wait().unwrap().ok_or_else(|| "it runs".to_owned());
        wait::until("the exit", PATIENCE, exited).await.code()
    }

    /// The processes of [`STUBBORN`].
    async fn processes(&self) -> [String; 2] {
        [self.read("ready").await, self.read("daemon").await]
    }
}

impl Drop for Locker {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

async fn node(scenario: &Scenario) -> Cluster {
    let cluster = Launch::of(1).start(scenario).await;
    cluster.create_bucket(1, "b", "").await;
    cluster
}

/// The number of places in the lock's line.
async fn places(cluster: &Cluster) -> usize {
    let keys = cluster.http.get(cluster.at(1, "/b/?format=json")).expect(200).await.json();
    keys.as_array().unwrap().len()
}

async fn until_places(cluster: &Cluster, count: usize) {
    wait::until("the places in the line", PATIENCE, async || {
        let found = places(cluster).await;
        holds(found == count, || format!("{found}, not {count}"))
    })
    .await;
}

fn any_runs(pids: &[String]) -> bool {
    pids.iter().any(|pid| {
        fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
    })
}

async fn until_gone(pids: &[String]) {
    wait::until("the command's end", PATIENCE, async || {
        holds(!any_runs(pids), || format!("{pids:?}"))
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_gets_a_token_and_sets_the_exit_code() {
    let scenario = Scenario::begin("lock-codes");
    let cluster = node(&scenario).await;
    let mut last = 0;
    for (end, code) in [("true", 0), ("exit 7", 7), ("kill -KILL $$", 137)] {
        let script = format!("echo $KVDB_LOCK_TOKEN >token; {end}");
        let mut locker = Locker::start(&scenario, cluster.url(1), &[], &script);
        assert_eq!((locker.code().await, places(&cluster).await), (Some(code), 0), "{end}");
        let token: u64 = locker.read("token").await.parse().unwrap();
        assert!(token > last);
        last = token;
    }
    for (program, code) in [("./missing", 127), ("/", 126)] {
        let mut locker =
            Locker::start_under(&scenario, cluster.url(1), (&[], Stdio::null()), &["--", program]);
        assert_eq!((locker.code().await, places(&cluster).await), (Some(code), 0), "{program}");
    }
    let printed =
        cluster.cli(1, &["lock", "b", "l", "--", "printf", "%s|", "a b", "$x", "--ttl", ""]);
    assert_eq!(printed.stdout, "a b|$x|--ttl||");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn signals_reach_the_command_and_the_lock_lasts_until_it_exits() {
    let scenario = Scenario::begin("lock-signals");
    let cluster = node(&scenario).await;
    let script =
        "for s in HUP INT QUIT TERM USR1; do trap \"echo >$s\" $s; done; trap 'exit 9' USR2
        echo >ready; while sleep 0.05; do :; done";
    let mut locker = Locker::start(&scenario, cluster.url(1), &[], script);
    locker.read("ready").await;
    for signal in
        [Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM, Signal::SIGUSR1]
    {
        locker.signal(signal);
        locker.read(signal.as_str().trim_start_matches("SIG")).await;
        assert_eq!(places(&cluster).await, 1);
    }
    locker.signal(Signal::SIGUSR2);
    assert_eq!((locker.code().await, places(&cluster).await), (Some(9), 0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiter_that_gives_up_leaves_the_line_and_runs_nothing() {
    let scenario = Scenario::begin("lock-waiters");
    let cluster = node(&scenario).await;
    let holder = Locker::start(&scenario, cluster.url(1), &[], "echo >ready; exec sleep 60");
    holder.read("ready").await;
    for time in ["0", "1s"] {
        let mut waiter = Locker::start(&scenario, cluster.url(1), &["--wait", time], "exit 1");
        assert_eq!((waiter.code().await, places(&cluster).await), (Some(75), 1), "{time}");
    }
    let mut interrupted = Locker::start(&scenario, cluster.url(1), &[], "exit 1");
    until_places(&cluster, 2).await;
    let mut patient = Locker::start(&scenario, cluster.url(1), &[], "exit 5");
    until_places(&cluster, 3).await;
    interrupted.signal(Signal::SIGINT);
    assert_eq!(interrupted.code().await, Some(130));
    until_places(&cluster, 2).await;
    holder.signal(Signal::SIGTERM);
    assert_eq!(patient.code().await, Some(5));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_daemon_that_the_command_leaves_behind_ends_before_the_release() {
    let scenario = Scenario::begin("lock-daemon");
    let cluster = node(&scenario).await;
    let script = STUBBORN.replace("exec sleep 60", "exit 3");
    let mut locker = Locker::start(&scenario, cluster.url(1), &[], &script);
    let processes = locker.processes().await;
    until_places(&cluster, 0).await;
    assert!(!any_runs(&processes));
    assert_eq!(locker.code().await, Some(3));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_reads_the_terminal_and_gets_one_interrupt() {
    let scenario = Scenario::begin("lock-terminal");
    let cluster = node(&scenario).await;
    let terminal = openpty(None, None).unwrap();
    let script = "read name </dev/tty; trap 'echo int >>ints' INT; echo $name >name
        until [ -e ints ]; do sleep 0.05; done; sleep 0.5";
    let on_terminal = (&["setsid", "--ctty"][..], Stdio::from(terminal.slave));
    let mut locker =
        Locker::start_under(&scenario, cluster.url(1), on_terminal, &["--", "sh", "-c", script]);
    let mut keyboard = File::from(terminal.master);
    keyboard.write_all(b"kim\n").unwrap();
    assert_eq!(locker.read("name").await, "kim");
    keyboard.write_all(b"\x03").unwrap();
    assert_eq!(locker.code().await, Some(0));
    assert_eq!(locker.read("ints").await, "int");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_command_ends_if_the_lock_is_deleted() {
    let scenario = Scenario::begin("lock-deleted");
    let cluster = node(&scenario).await;
    let mut locker = Locker::start(&scenario, cluster.url(1), &[], STUBBORN);
    let processes = locker.processes().await;
    assert!(cluster.cli(1, &["delete", "b", "--prefix", "l@lock:", "--yes"]).success);
    assert_eq!(locker.code().await, Some(76));
    assert!(!any_runs(&processes));
}

// go-co-op/gocron#841, hashicorp/consul#2864
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_succeeds_once_per_period() {
    let scenario = Scenario::begin("lock-once");
    let cluster = node(&scenario).await;
    let run = async |period, script| {
        Locker::start(&scenario, cluster.url(1), &["--once-per", period], script).code().await
    };
    for (script, code) in [("exit 7", 7), ("exit 8", 8), ("true", 0), ("exit 9", 0)] {
        assert_eq!(run("366d", script).await, Some(code));
    }
    assert_eq!(run("1s", "sleep 1").await, Some(0));
    assert_eq!(run("1s", "exit 9").await, Some(9));
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn the_command_ends_before_the_next_holder_if_kvdb_is_killed_or_stopped() {
            let scenario = Scenario::begin("lock-killed");
            let cluster = node(&scenario).await;
            for (is_supervisor, signal, code) in [
                (false, Signal::SIGKILL, None),
                (false, Signal::SIGSTOP, Some(76)),
                (true, Signal::SIGKILL, Some(137)),
            ] {
                scenario.phase(&format!("{signal}, to the supervisor: {is_supervisor}"));
                let mut locker =
                    Locker::start(&scenario, cluster.url(1), &["--ttl", "3"], STUBBORN);
                let [command, daemon] = locker.processes().await;
                // A process that nobody has reaped yet does not count.
                let check =
                    format!("! grep -sv ') Z ' /proc/{command}/stat /proc/{daemon}/stat | grep .");
                let mut next = Locker::start(&scenario, cluster.url(1), &[], &check);
                until_places(&cluster, 2).await;
                match is_supervisor {
                    true => kill(
                        Pid::from_raw(locker.read("supervisor").await.parse().unwrap()),
                        signal,
                    )
                    .unwrap(),
                    false => locker.signal(signal),
                }
                assert_eq!(next.code().await, Some(0));
                locker.signal(Signal::SIGCONT);
                assert_eq!(locker.code().await, code);
            }
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn the_command_ends_within_the_ttl_if_the_cluster_freezes() {
            let scenario = Scenario::begin("lock-frozen");
            let mut cluster = node(&scenario).await;
            let mut locker = Locker::start(&scenario, cluster.url(1), &["--ttl", "3"], STUBBORN);
            let processes = locker.processes().await;
            let key = cluster.http.get(cluster.at(1, "/b/")).expect(200).await.text();
            let place =
                cluster.http.get(cluster.at(1, &format!("/b/{}", key.trim()))).expect(200).await;
            let expiry =
                Duration::from_millis(place.header("x-kvdb-expires-at").unwrap().parse().unwrap());
            cluster.pause(1);
            until_gone(&processes).await;
            assert!(std::time::UNIX_EPOCH.elapsed().unwrap() < expiry);
            assert_eq!(locker.code().await, Some(76));
            cluster.resume(1);
        }
    }
}
