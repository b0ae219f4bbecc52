//! The RealWorld example as one Node process with SQLite. It is not replicated.

use std::fs;
use std::net::TcpStream;
use std::path::Path;

use cluster_tests::location::free_port;
use serde_json::Value;

use super::cluster::READY;
use super::wait::wait_for;
use crate::processes::{Process, require_program};

/// The server.
pub struct NodeSqlite {
    url: String,
    _process: Process,
}

impl NodeSqlite {
    /// Starts the server with `{"users": […], "articles": […]}`, and waits until it accepts connections.
    pub fn start(dir: &Path, records: &Value) -> Result<Self, String> {
        let [source, database, data] =
            ["conduit.mjs", "conduit.db", "records.json"].map(|name| dir.join(name));
        fs::write(&source, include_str!("conduit.mjs"))
            .and_then(|()| fs::write(&data, records.to_string()))
            .map_err(|error| format!("{}: {error}", dir.display()))?;
        let port = free_port();
        let mut args = [source, database, data].map(|path| path.display().to_string()).to_vec();
        args.insert(1, port.to_string());
        let process = Process::start(&require_program("node")?, args, dir.join("log"))?;
        let address = format!("127.0.0.1:{port}");
        wait_for("Node 26 or later", READY, || {
            let explain = |error| format!("{error}; {}", process.last_log_line());
            TcpStream::connect(&address).map(drop).map_err(explain)
        })?;
        Ok(NodeSqlite { url: format!("http://{address}"), _process: process })
    }

    /// Returns the URL that the server listens on.
    pub fn url(&self) -> &str {
        &self.url
    }
}
