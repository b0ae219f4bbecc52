//! A TCP proxy that interrupts a command at a chosen request or response, however fast the machine is.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering::SeqCst};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;

/// Counts the messages of all its connections. A message begins when the direction changes, so this also works with TLS.
#[derive(Default)]
pub(super) struct Gate {
    /// The number of messages up to the one that is held; 0 if none will be.
    remaining: AtomicU32,
    is_holding: AtomicBool,
    blocks_admin: AtomicBool,
}

impl Gate {
    /// Routes all later commands of a side, and moves to it, through the gate.
    pub(super) async fn put_before(self: &Arc<Self>, side: &mut Side) {
        let (scheme, node) = side.cluster.url(side.node).split_once("://").unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        side.gate_url = Some(format!("{scheme}://{}", listener.local_addr().unwrap()));
        let (gate, node) = (Arc::clone(self), node.to_owned());
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(Arc::clone(&gate).pass(client, node.clone()));
            }
        });
    }

    /// Drops plain requests with the admin key, like a firewall that admits other nodes but not the operator's machine.
    pub(super) fn block_admin(&self) {
        self.blocks_admin.store(true, SeqCst);
    }

    async fn pass(self: Arc<Self>, mut client: TcpStream, node: String) -> std::io::Result<()> {
        let mut node = TcpStream::connect(node).await?;
        client.set_nodelay(true)?;
        node.set_nodelay(true)?;
        let (mut up, mut down, mut was_request) = (vec![0; 64 << 10], vec![0; 64 << 10], false);
        loop {
            let (is_request, bytes, to) = tokio::select! {
                length = client.read(&mut up) => (true, &up[..length?], &mut node),
                length = node.read(&mut down) => (false, &down[..length?], &mut client),
            };
            let is_blocked = self.blocks_admin.load(SeqCst)
                && String::from_utf8_lossy(bytes).contains(ADMIN_KEY);
            if bytes.is_empty() || is_blocked {
                return Ok(());
            }
            if std::mem::replace(&mut was_request, is_request) != is_request
                && self.remaining.try_update(SeqCst, SeqCst, |n| n.checked_sub(1)) == Ok(1)
            {
                self.is_holding.store(true, SeqCst);
                while self.is_holding.load(SeqCst) {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                return Ok(());
            }
            to.write_all(bytes).await?;
        }
    }

    /// Runs a command, and signals it at a message, which is then lost. Returns `None` if it fails after the signal.
    pub(super) async fn interrupt(
        &self,
        side: &Side,
        line: &str,
        message: u32,
        with: Signal,
    ) -> Option<CliOutput> {
        self.remaining.store(message, SeqCst);
        let mut command = side.spawn(line);
        let is_interrupted = wait::until(line, TIMEOUT, async || {
            let is_running = command.try_wait().unwrap().is_none();
            holds(!is_running || self.is_holding.load(SeqCst), String::new).map(|()| is_running)
        })
        .await;
        if is_interrupted {
            signal(&command, with);
        }
        self.remaining.store(0, SeqCst);
        self.is_holding.store(false, SeqCst);
        Some(finished(command).await).filter(|output| output.success || !is_interrupted)
    }
}
