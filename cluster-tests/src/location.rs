//! The address, ports, directory and environment of a node.

use std::net::{TcpStream, UdpSocket};
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Mutex;

/// The place of a node on this machine.
#[derive(Clone, Debug)]
pub struct Location {
    /// The node's id.
    pub id: u64,
    /// The address that it serves on.
    pub host: String,
    /// The port for clients.
    pub port: u16,
    /// The port for peers.
    pub peer_port: u16,
    /// Its data directory.
    pub data: PathBuf,
    /// A command that starts the binary given to it, such as `nsenter`.
    pub prefix: Vec<String>,
    /// Environment of the process.
    pub env: Vec<(String, String)>,
}

impl Location {
    /// A place on loopback, with ports of its own.
    pub fn on_loopback(id: u64, data: PathBuf) -> Self {
        let (port, peer_port) = (free_port(), free_port());
        let host = "127.0.0.1".to_owned();
        Location { id, host, port, peer_port, data, prefix: Vec::new(), env: Vec::new() }
    }
}

/// The ports for tests. They lie below the range that the system takes for outgoing connections: one of those could
/// take a port while its node is down.
const PORTS: Range<u16> = 20_000..32_000;
/// Number of ports that a process reserves at a time.
const BLOCK: u16 = 20;

/// Returns a port that no other test gets while this process lives.
///
/// # Panics
/// When none is left.
pub fn free_port() -> u16 {
    static RESERVED: Mutex<Range<u16>> = Mutex::new(0..0);
    let mut reserved = RESERVED.lock().expect("no port was missing before");
    loop {
        // Probes by connecting: a listener would live on in a child that another thread is forking.
        match reserved.find(|port| TcpStream::connect(("127.0.0.1", *port)).is_err()) {
            Some(port) => return port,
            None => *reserved = reserve_block(),
        }
    }
}

/// Reserves TCP ports by binding the UDP port with the first one's number: a lock that ends with the process.
fn reserve_block() -> Range<u16> {
    let mut blocks: Vec<u16> = PORTS.step_by(BLOCK.into()).collect();
    fastrand::shuffle(&mut blocks);
    let lock = |first: &u16| UdpSocket::bind(("127.0.0.1", *first)).map(std::mem::forget).is_ok();
    let first = blocks.into_iter().find(lock).expect("a block of ports is free");
    first..first + BLOCK
}
