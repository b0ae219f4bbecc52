//! The tests' S3 server, behind a gate that rejects connections, cuts them and slows them down.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::faulty_s3::FaultyS3;
use crate::wait::{self, holds};

/// Bytes of a request that pass before its connection is cut: its head, and a part of its body.
const CUT_AFTER: u64 = 2000;
/// Bytes that pass at a time, and the pause after them, where everything is slow.
const SLOW_BYTES: usize = 4096;
const SLOW_PAUSE: Duration = Duration::from_millis(20);

/// The state of the gate, for connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Gate {
    /// They pass.
    Open,
    /// They pass, slowly.
    Slow,
    /// They break off in the middle of a request.
    Cut,
    /// They are closed at once.
    Closed,
}

/// The server and its gate. They end with their runtime.
pub struct ObjectStore {
    port: u16,
    gate: watch::Sender<Gate>,
    /// Connections since the gate was last set.
    connections: Arc<AtomicU64>,
}

impl ObjectStore {
    /// Serves an empty bucket, whose objects are kept below a directory.
    ///
    /// # Panics
    /// When no port is free.
    pub async fn start(dir: &Path) -> Self {
        let root = dir.join("s3");
        std::fs::create_dir(&root).expect("the directory can be written");
        let behind = FaultyS3::start(root).await.address().to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let port = listener.local_addr().expect("it has an address").port();
        let gate = watch::Sender::new(Gate::Open);
        let connections = Arc::default();
        tokio::spawn(serve(listener, behind, gate.subscribe(), Arc::clone(&connections)));
        ObjectStore { port, gate, connections }
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    /// Sets what happens to connections, also to those that are open.
    pub fn set(&self, gate: Gate) {
        self.gate.send_replace(gate);
        self.connections.store(0, Ordering::Relaxed);
    }

    /// Waits until a client has met the gate as it is now.
    pub async fn until_used(&self) {
        wait::until("a connection to the store", Duration::from_secs(60), async || {
            holds(self.connections.load(Ordering::Relaxed) > 0, || "none".to_owned())
        })
        .await;
    }

    /// The environment with which KVdb finds it.
    pub fn env(&self) -> Vec<(String, String)> {
        crate::faulty_s3::env(&self.url())
    }
}

async fn serve(
    listener: TcpListener,
    behind: String,
    gate: watch::Receiver<Gate>,
    connections: Arc<AtomicU64>,
) {
    while let Ok((client, _)) = listener.accept().await {
        connections.fetch_add(1, Ordering::Relaxed);
        let (mut gate, behind) = (gate.clone(), behind.clone());
        let now = *gate.borrow_and_update();
        tokio::spawn(async move {
            tokio::select! {
                _ = pass(client, &behind, now) => {}
                // The client connects again, and meets the new gate.
                _ = gate.changed() => {}
            }
        });
    }
}

async fn pass(mut client: TcpStream, behind: &str, gate: Gate) -> std::io::Result<()> {
    if gate == Gate::Closed {
        return Ok(());
    }
    let mut server = TcpStream::connect(behind).await?;
    let ((mut asked, mut told), (mut answered, mut sent)) = (client.split(), server.split());
    let requests = async {
        match gate {
            Gate::Slow => copy_slowly(&mut asked, &mut sent).await,
            Gate::Cut => copy(&mut (&mut asked).take(CUT_AFTER), &mut sent).await.map(drop),
            _ => copy(&mut asked, &mut sent).await.map(drop),
        }
    };
    // Both connections end with the first direction that does.
    tokio::select! {
        ended = requests => ended,
        ended = copy(&mut answered, &mut told) => ended.map(drop),
    }
}

async fn copy_slowly(
    from: &mut (impl AsyncRead + Unpin),
    to: &mut (impl AsyncWrite + Unpin),
) -> std::io::Result<()> {
    let mut bytes = [0; SLOW_BYTES];
    loop {
        let read = from.read(&mut bytes).await?;
        if read == 0 {
            return Ok(());
        }
        to.write_all(bytes.get(..read).unwrap_or_default()).await?;
        tokio::time::sleep(SLOW_PAUSE).await;
    }
}
