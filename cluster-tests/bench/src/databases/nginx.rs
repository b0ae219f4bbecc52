//! nginx: a web server that many people know, with a file for each key. It is the measure for one GET over HTTP.

use std::fs;
use std::net::TcpStream;
use std::path::Path;

use cluster_tests::location::free_port;

use super::cluster::READY;
use super::dataset::Dataset;
use super::wait::wait_for;
use crate::processes::{Process, require_program};

/// Files stay open, nothing is logged, and connections are never closed. A process has no master, since its workers would
/// outlive it; so there is one for each processor, and the kernel shares the connections among them.
const SETTINGS: &str = "\
daemon off;
master_process off;
pid {dir}/pid-{number};
error_log stderr error;
events { worker_connections 4096; }
http {
  access_log off;
  client_body_temp_path {dir}/body;
  proxy_temp_path {dir}/proxy;
  fastcgi_temp_path {dir}/fastcgi;
  uwsgi_temp_path {dir}/uwsgi;
  scgi_temp_path {dir}/scgi;
  sendfile on;
  tcp_nopush on;
  open_file_cache max=20000 inactive=1h;
  open_file_cache_valid 1h;
  keepalive_requests 1000000000;
  server {
    listen {address} reuseport;
    root {dir}/files;
  }
}
";

/// The server.
pub struct NginxServer {
    url: String,
    _processes: Vec<Process>,
}

impl NginxServer {
    /// Writes the files, starts the server, and waits until it accepts connections.
    pub fn start(dir: &Path, data: &Dataset) -> Result<Self, String> {
        let program = require_program("nginx")?;
        let failed = |e: std::io::Error| format!("{}: {e}", dir.display());
        let files = dir.join("files").join(data.bucket);
        fs::create_dir_all(&files).map_err(failed)?;
        for (key, value) in data.pairs(data.keys.clone()) {
            fs::write(files.join(key), value).map_err(failed)?;
        }
        let address = format!("127.0.0.1:{}", free_port());
        let text = SETTINGS.replace("{dir}", &dir.display().to_string());
        let text = text.replace("{address}", &address);
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let mut processes = Vec::new();
        for number in 0..processors {
            let settings = dir.join(format!("nginx-{number}.conf"));
            fs::write(&settings, text.replace("{number}", &number.to_string())).map_err(failed)?;
            let args = vec!["-c".to_owned(), settings.display().to_string()];
            processes.push(Process::start(&program, args, dir.join("log"))?);
        }
        wait_for("nginx", READY, || {
            let log = || processes.last().map(Process::last_log_line).unwrap_or_default();
            TcpStream::connect(&address).map(drop).map_err(|e| format!("{e}; {}", log()))
        })?;
        Ok(NginxServer { url: format!("http://{address}"), _processes: processes })
    }

    /// Returns the URL that the server listens on.
    pub fn url(&self) -> &str {
        &self.url
    }
}
