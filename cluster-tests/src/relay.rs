//! A TCP relay on loopback that delays, throttles or cuts the traffic between nodes, of KVdb or another system.
//!
//! Each node advertises a port of the relay and has a [`Link`]. Traffic between two nodes gets the worse of their links.
//! The relay recognizes the caller by its [`source_address`]; for any other caller, only the receiver's link applies.
//!
//! Differences from a real network:
//! - There is no packet loss and no congestion window.
//! - `connect` returns at once, even across a cut. The first bytes wait for the handshake's round trip instead.
//! - A stopped node's port accepts connections and closes them, unless [`Relay::close`] is called.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::sync::{Arc, Mutex, MutexGuard, Weak, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpSocket};
use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use crate::location::free_port;

/// Fixed, because the kernel would grow the buffer to many seconds of a slow link's traffic.
const RECEIVE_BUFFER_BYTES: u32 = 64 << 10;
const CHUNK_BYTES: usize = 128 << 10;
/// Small, so that connections share a slow link fairly.
const THROTTLED_CHUNK_BYTES: usize = 4 << 10;
/// Enough that the nodes' own windows limit their throughput first.
const CHUNKS_IN_FLIGHT: usize = 4096;
/// A slow link reads this far ahead, so that a thread that wakes late wastes none of its capacity.
const QUEUE_TIME: Duration = Duration::from_millis(50);
const CUT_POLL: Duration = Duration::from_millis(10);

/// The connection of a node to all others. The default adds no fault.
#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    /// Added round-trip time.
    pub round_trip: Duration,
    /// Capacity to and from each other node, shared by their connections.
    pub bits_per_second: Option<u32>,
    /// If true, nothing arrives. Connections stay open and deliver their bytes after the cut.
    pub is_cut: bool,
}

impl Link {
    /// A link with this round-trip time.
    pub fn delayed(round_trip: Duration) -> Self {
        Link { round_trip, ..Link::default() }
    }

    /// A link that delivers nothing.
    pub fn cut() -> Self {
        Link { is_cut: true, ..Link::default() }
    }

    fn worse(self, other: Link) -> Link {
        Link {
            round_trip: self.round_trip.max(other.round_trip),
            bits_per_second: self.bits_per_second.into_iter().chain(other.bits_per_second).min(),
            is_cut: self.is_cut || other.is_cut,
        }
    }
}

/// Returns the loopback address from which a node must connect to be recognized.
///
/// # Panics
/// If the ID is above 255.
pub fn source_address(id: u64) -> Ipv4Addr {
    Ipv4Addr::new(127, 0, 1, u8::try_from(id).expect("a relayed node has a small ID"))
}

/// The relay. It stops when its last clone is dropped.
#[derive(Clone, Debug)]
pub struct Relay {
    runtime: Handle,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    listeners: BTreeMap<u64, (SocketAddr, AbortHandle)>,
    links: BTreeMap<u64, Link>,
    /// For each sender and receiver, the end of the last throttled transmission.
    busy_until: BTreeMap<Ends, Instant>,
}

/// A sender and a receiver; `None` for an unknown caller.
type Ends = [Option<u64>; 2];

impl Drop for State {
    fn drop(&mut self) {
        self.listeners.values().for_each(|(_, task)| task.abort());
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().expect("the relay has not panicked")
}

impl Relay {
    /// Creates a relay that accepts connections on this runtime.
    pub fn new(runtime: &Handle) -> Self {
        Relay { runtime: runtime.clone(), state: Arc::default() }
    }

    /// Returns the address that a node advertises. The first call starts relaying it to the node's port on loopback.
    ///
    /// # Panics
    /// If the relay cannot listen.
    pub fn address(&self, id: u64, port: u16) -> SocketAddr {
        let open = || {
            let _runtime = self.runtime.enter();
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()));
            let listener = listen(address).expect("the relay can listen");
            let task = tokio::spawn(accept(listener, Arc::downgrade(&self.state), id, port));
            (address, task.abort_handle())
        };
        lock(&self.state).listeners.entry(id).or_insert_with(open).0
    }

    /// Refuses all further connections to a node, as its host does once the process is gone.
    pub fn close(&self, id: u64) {
        if let Some((_, task)) = lock(&self.state).listeners.get(&id) {
            task.abort();
        }
    }

    /// Changes a node's link, also for open connections.
    pub fn set(&self, id: u64, link: Link) {
        lock(&self.state).links.insert(id, link);
    }

    /// Changes the links of all nodes that have an address.
    pub fn set_all(&self, link: Link) {
        let mut state = lock(&self.state);
        state.links = state.listeners.keys().map(|id| (*id, link)).collect();
    }
}

fn listen(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    socket.bind(address)?;
    socket.listen(128)
}

async fn accept(listener: TcpListener, state: Weak<Mutex<State>>, id: u64, port: u16) {
    loop {
        let (stream, from) = listener.accept().await.expect("the relay can accept");
        let caller = (0..=255).find(|id| from.ip() == source_address(*id));
        let route = Route { state: state.clone(), ends: [caller, Some(id)] };
        // Threads, because tokio's timers round up to milliseconds and would double a round trip of 2 ms.
        thread::spawn(move || route.connect(&stream.into_std()?, port));
    }
}

/// One direction of a connection.
struct Route {
    state: Weak<Mutex<State>>,
    ends: Ends,
}

impl Route {
    fn state(&self) -> io::Result<Arc<Mutex<State>>> {
        self.state.upgrade().ok_or_else(|| io::Error::other("the relay has stopped"))
    }

    fn link(&self) -> io::Result<Link> {
        let state = self.state()?;
        let state = lock(&state);
        let links = self.ends.iter().flatten().filter_map(|id| state.links.get(id).copied());
        Ok(links.fold(Link::default(), Link::worse))
    }

    fn wait_while_cut(&self) -> io::Result<()> {
        while self.link()?.is_cut {
            thread::sleep(CUT_POLL);
        }
        Ok(())
    }

    fn connect(&self, caller: &TcpStream, port: u16) -> io::Result<()> {
        self.wait_while_cut()?;
        thread::sleep(self.link()?.round_trip);
        let node = TcpStream::connect((Ipv4Addr::LOCALHOST, port))?;
        caller.set_nonblocking(false)?;
        caller.set_nodelay(true)?;
        node.set_nodelay(true)?;
        let [from, to] = self.ends;
        let back = Route { state: self.state.clone(), ends: [to, from] };
        thread::scope(|scope| {
            scope.spawn(|| back.copy(&node, caller));
            self.copy(caller, &node);
        });
        Ok(())
    }

    /// Copies until the stream ends or fails. The nodes see either as a closed connection.
    fn copy(&self, from: &TcpStream, to: &TcpStream) {
        let (sender, receiver) = mpsc::sync_channel(CHUNKS_IN_FLIGHT);
        thread::scope(|scope| {
            scope.spawn(move || self.read(from, &sender));
            let _ = self.deliver(receiver, to);
            let _ = to.shutdown(Shutdown::Write);
            let _ = from.shutdown(Shutdown::Read);
        });
    }

    /// Queues chunks with their arrival times. The last is empty, so that the end of the stream is delayed too.
    fn read(
        &self,
        mut from: &TcpStream,
        queue: &mpsc::SyncSender<(Instant, Vec<u8>)>,
    ) -> io::Result<()> {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            // The link may be throttled while the connection is idle, so the limit is chosen once bytes have arrived.
            // One large chunk would delay the heartbeats of other connections for longer than the election timeout.
            let _ = from.peek(&mut [0]);
            let limit = self.link()?.bits_per_second.map_or(CHUNK_BYTES, |_| THROTTLED_CHUNK_BYTES);
            let length = from.read(buffer.split_at_mut(limit).0).unwrap_or(0);
            let link = self.link()?;
            let mut sent = Instant::now();
            if let Some(rate) = link.bits_per_second {
                sent = self.reserve(Duration::from_secs(8 * length as u64) / rate)?;
            }
            let chunk = buffer.split_at(length).0.to_vec();
            if queue.send((sent + link.round_trip / 2, chunk)).is_err() || length == 0 {
                return Ok(());
            }
            sleep_until(sent - QUEUE_TIME);
        }
    }

    /// Reserves the link after earlier transmissions, and returns the end of the reservation.
    fn reserve(&self, time: Duration) -> io::Result<Instant> {
        let (state, now) = (self.state()?, Instant::now());
        let mut state = lock(&state);
        let end = state.busy_until.entry(self.ends).or_insert(now);
        *end = now.max(*end) + time;
        Ok(*end)
    }

    fn deliver(
        &self,
        queue: mpsc::Receiver<(Instant, Vec<u8>)>,
        mut to: &TcpStream,
    ) -> io::Result<()> {
        for (arrival, chunk) in queue {
            sleep_until(arrival);
            self.wait_while_cut()?;
            to.write_all(&chunk)?;
        }
        Ok(())
    }
}

fn sleep_until(time: Instant) {
    thread::sleep(time.saturating_duration_since(Instant::now()));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn a_connection_that_was_idle_is_throttled_from_its_first_bytes() {
        let node = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let relay = Relay::new(&Handle::current());
        let address = relay.address(1, node.local_addr().unwrap().port());
        let mut caller = TcpStream::connect(address).unwrap();
        let (mut receiver, _) = node.accept().unwrap();
        let mut buffer = vec![0; 8 * THROTTLED_CHUNK_BYTES];
        caller.write_all(b"a").unwrap();
        assert_eq!(receiver.read(&mut buffer).unwrap(), 1);

        // A small chunk takes half a second, and the whole buffer four seconds.
        relay.set(1, Link { bits_per_second: Some(64_000), ..Link::default() });
        caller.write_all(&buffer).unwrap();
        let length = receiver.read(&mut buffer).unwrap();
        assert!(length > 0 && length < buffer.len(), "{length} bytes arrived at once");
    }
}
