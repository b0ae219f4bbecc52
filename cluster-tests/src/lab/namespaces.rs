//! The private namespaces of a lab: this program starts itself again in them, under `unshare`.

use std::fmt;
use std::process::{Command, ExitCode};
use std::time::Duration;

use nix::unistd::Uid;

use super::Needs;
use super::{run, shell};

/// The environment variable that tells the program that it runs in the namespaces already.
const INSIDE: &str = "KVDB_LAB";
/// Number of attempts of [`thaw_disks`].
const LET_GO: usize = 5;

/// The isolation of the nodes.
#[derive(Clone, Debug)]
pub enum Isolation {
    /// Each in a network namespace of its own, on a disk of its own.
    Namespaces,
    /// Processes on loopback, and the reason.
    Plain(String),
}

impl fmt::Display for Isolation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Isolation::Namespaces => f.write_str("namespaces, a disk each"),
            Isolation::Plain(why) => write!(f, "plain processes: {why}"),
        }
    }
}

impl Isolation {
    /// Returns `Ok` if the machine meets the requirement of a fault, else the reason.
    pub fn has(&self, needs: Needs) -> Result<(), String> {
        match (needs, self) {
            (Needs::Processes, _) | (Needs::Namespaces | Needs::Disks, Isolation::Namespaces) => {
                Ok(())
            }
            (Needs::Namespaces | Needs::Disks, Isolation::Plain(why)) => {
                Err(format!("nodes are plain processes: {why}"))
            }
            (Needs::Tracing, _) => program("strace"),
            (Needs::Clock, _) => program("cc"),
            (Needs::Failpoints, _) if crate::process::has_failpoints() => Ok(()),
            (Needs::Failpoints, _) => {
                Err("the binary has no failpoints: add FAILPOINTS=1".to_owned())
            }
        }
    }
}

/// A name that no other harness on the machine has: the process id of the one that a person started, which is
/// not visible inside the namespaces.
pub fn harness_name() -> String {
    std::env::var(INSIDE).unwrap_or_else(|_| std::process::id().to_string())
}

/// Thaws all frozen disks: a frozen disk holds its processes, and they would keep the namespaces alive.
///
/// Tries several times, since a fault may be freezing one at this moment.
pub fn thaw_disks() {
    for _ in 0..LET_GO {
        thaw_all();
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn thaw_all() {
    let mounts = std::fs::read_to_string("/proc/mounts").unwrap_or_default();
    let disks = mounts.lines().filter(|line| line.starts_with("/dev/loop"));
    for mount in disks.filter_map(|line| line.split(' ').nth(1)) {
        // An error means that it is not frozen, as most are.
        let _ = run(shell("fsfreeze -u").arg(mount));
    }
}

/// Enters the namespaces. Outside of them, this starts the program again inside and returns its exit status;
/// if the machine does not allow that, nodes will be plain processes.
pub fn enter() -> Result<Isolation, ExitCode> {
    if std::env::var_os(INSIDE).is_some() {
        return Ok(prepare_namespaces().map_or_else(Isolation::Plain, |()| Isolation::Namespaces));
    }
    match missing_requirement() {
        Some(why) => Ok(Isolation::Plain(why)),
        None => Err(start_inside()),
    }
}

/// The first requirement of the namespaces that this machine does not meet.
fn missing_requirement() -> Option<String> {
    if !Uid::effective().is_root() {
        return Some("namespaces need root".to_owned());
    }
    let programs = [
        "setpriv",
        "unshare",
        "ip",
        "nft",
        "iptables",
        "nsenter",
        "mkfs.ext4",
        "mount",
        "fsfreeze",
    ];
    if let Some(missing) = programs.iter().find_map(|name| program(name).err()) {
        return Some(missing);
    }
    run(unshare().arg("true")).err().map(|why| format!("no namespaces: {why}"))
}

/// Returns `Ok` if a program is installed.
pub(super) fn program(name: &str) -> Result<(), String> {
    let paths = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&paths).any(|dir| dir.join(name).is_file());
    if found { Ok(()) } else { Err(format!("`{name}` is not installed")) }
}

fn unshare() -> Command {
    // Each process dies with its parent, and the last one takes every process of the namespace with it.
    shell(
        "setpriv --pdeathsig KILL unshare --mount --net --pid --fork --kill-child --mount-proc \
         --propagation private",
    )
}

fn start_inside() -> ExitCode {
    let itself = std::env::current_exe().expect("a process knows its executable");
    let status = unshare()
        .arg(itself)
        .args(std::env::args_os().skip(1))
        .env(INSIDE, harness_name())
        .status();
    let code = status.ok().and_then(|status| status.code()).unwrap_or(1);
    u8::try_from(code).map_or(ExitCode::FAILURE, ExitCode::from)
}

/// Prepares the new namespaces: a loopback device, and a private directory for names.
fn prepare_namespaces() -> Result<(), String> {
    for line in [
        "mount -t tmpfs none /run",
        "mkdir -p /run/netns",
        "ip link set lo up",
        // Connections of a node that was cut off must not hold its ports for long.
        "sysctl -q -w net.ipv4.tcp_fin_timeout=5",
    ] {
        run(&mut shell(line))?;
    }
    Ok(())
}
