//! A service that speaks S3, behind a gate that refuses connections, cuts them and slows them down.

use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use crate::http::Http;
use crate::place::free_port;
use crate::tools::tool;
use crate::wait::{self, holds};

/// The bucket that it has.
pub const BUCKET: &str = "backups";
/// Maximum time until it serves. Its imports take several seconds of a core.
const READY: Duration = Duration::from_secs(60);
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

/// The service. Dropping it ends it.
pub struct ObjectStore {
    service: Child,
    port: u16,
    gate: watch::Sender<Gate>,
    /// Connections since the gate was last set.
    connections: Arc<AtomicU64>,
}

impl ObjectStore {
    /// Starts moto with a bucket; `None` if it is not installed.
    ///
    /// # Panics
    /// When it does not serve.
    pub async fn start() -> Option<Self> {
        let moto = tool("s3/bin/moto_server")?;
        let behind = free_port();
        let service = Command::new(moto)
            .args(["-H", "127.0.0.1", "-p", &behind.to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("moto can be started");
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let port = listener.local_addr().expect("it has an address").port();
        let gate = watch::Sender::new(Gate::Open);
        let connections = Arc::default();
        tokio::spawn(serve(listener, behind, gate.subscribe(), Arc::clone(&connections)));
        let store = ObjectStore { service, port, gate, connections };
        let url = format!("{}/{BUCKET}", store.url());
        wait::until("the service", READY, async || {
            let made = Http::default().put(&url, "").send().await.map_err(|e| e.reason)?;
            holds(made.status == 200, || made.to_string())
        })
        .await;
        Some(store)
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
    #[must_use]
    pub fn env(&self) -> Vec<(String, String)> {
        crate::faulty_s3::env(&self.url())
    }
}

impl Drop for ObjectStore {
    fn drop(&mut self) {
        let _ = self.service.kill();
        let _ = self.service.wait();
    }
}

async fn serve(
    listener: TcpListener,
    behind: u16,
    gate: watch::Receiver<Gate>,
    connections: Arc<AtomicU64>,
) {
    while let Ok((client, _)) = listener.accept().await {
        connections.fetch_add(1, Ordering::Relaxed);
        let mut gate = gate.clone();
        let now = *gate.borrow_and_update();
        tokio::spawn(async move {
            tokio::select! {
                _ = pass(client, behind, now) => {}
                // The client connects again, and meets the new gate.
                _ = gate.changed() => {}
            }
        });
    }
}

async fn pass(mut client: TcpStream, behind: u16, gate: Gate) -> std::io::Result<()> {
    if gate == Gate::Closed {
        return Ok(());
    }
    let mut server = TcpStream::connect(("127.0.0.1", behind)).await?;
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
