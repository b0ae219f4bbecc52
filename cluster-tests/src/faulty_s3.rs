//! A minimal S3 server over a directory, whose requests fail on demand. A test can read and damage the same objects as
//! files. Like Google's service, it has no bulk delete.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{fs, io};

use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use tokio::net::TcpListener;

/// The address of its one bucket.
pub const STORE: &str = "s3://backups";

/// The fate of a request.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// It is served.
    None,
    /// It is served late.
    Delay(Duration),
    /// It gets this status.
    Status(u16),
}

/// Chooses the fault for a method and an object's name.
type Rule = Box<dyn FnMut(&str, &str) -> Fault + Send>;

/// The server. It ends with its runtime.
pub struct FaultyS3 {
    root: PathBuf,
    url: String,
    rule: Mutex<Rule>,
}

/// The environment for an S3 server on loopback, with made-up credentials.
pub fn env(url: &str) -> Vec<(String, String)> {
    [("AWS_ENDPOINT", url), ("AWS_ACCESS_KEY_ID", "tests"), ("AWS_SECRET_ACCESS_KEY", "secret")]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into()
}

/// All files below a directory, sorted, without those that are being written.
pub fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut found: Vec<_> =
        paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect();
    found.retain(|path| !path.to_string_lossy().contains('#'));
    found.sort();
    found
}

impl FaultyS3 {
    /// Serves a directory. While it does not exist, requests get 503.
    ///
    /// # Panics
    /// When no port is free.
    pub async fn start(root: PathBuf) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let url = format!("http://{}", listener.local_addr().expect("it has an address"));
        let server =
            Arc::new(FaultyS3 { root, url, rule: Mutex::new(Box::new(|_, _| Fault::None)) });
        let shared = Arc::clone(&server);
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let server = Arc::clone(&shared);
                let service = service_fn(move |request| Arc::clone(&server).serve(request));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        server
    }

    /// Its address, as `HOST:PORT`.
    pub fn address(&self) -> &str {
        self.url.trim_start_matches("http://")
    }

    /// The environment with which KVdb finds it.
    pub fn env(&self) -> Vec<(String, String)> {
        env(&self.url)
    }

    /// Sets the rule that chooses a fault for each request, by its method and object.
    ///
    /// # Panics
    /// When the last rule did.
    pub fn set(&self, rule: impl FnMut(&str, &str) -> Fault + Send + 'static) {
        *self.rule.lock().expect("no rule panics") = Box::new(rule);
    }

    async fn serve(
        self: Arc<Self>,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Infallible> {
        let (head, body) = request.into_parts();
        let url = reqwest::Url::parse(&format!("{}{}", self.url, head.uri)).expect("a valid URL");
        let name = url.path().trim_start_matches("/backups").trim_start_matches('/');
        let body = body.collect().await;
        let fault = self.rule.lock().expect("no rule panics")(head.method.as_str(), name);
        if let Fault::Delay(delay) = fault {
            tokio::time::sleep(delay).await;
        }
        let (status, body) = match (fault, body) {
            (Fault::Status(status), _) => (status, Vec::new()),
            (_, Ok(body)) if self.root.exists() => {
                match self.handle(head.method.as_str(), name, &url, &body.to_bytes()) {
                    Ok(body) => (200, body),
                    Err(error) if error.kind() == io::ErrorKind::NotFound => (404, Vec::new()),
                    Err(_) => (400, Vec::new()),
                }
            }
            _ => (503, Vec::new()),
        };
        let response = Response::builder().status(status).header("etag", "\"1\"");
        Ok(response
            .header("content-length", body.len())
            .body(body.into())
            .expect("a valid response"))
    }

    fn handle(
        &self,
        method: &str,
        name: &str,
        url: &reqwest::Url,
        body: &[u8],
    ) -> io::Result<Vec<u8>> {
        let path = self.root.join(name);
        match method {
            "GET" if name.is_empty() => {
                Ok(self.list(&url.query_pairs().into_owned().collect()).into())
            }
            "GET" | "HEAD" => fs::read(path),
            "PUT" => {
                // One by one, so that a root that has just gone is not created again.
                for (end, _) in name.match_indices('/') {
                    let _ = fs::create_dir(self.root.join(name.split_at(end).0));
                }
                let partial = self.root.join(format!("upload#{}", fastrand::u64(..)));
                fs::write(&partial, body)?;
                fs::rename(partial, path).map(|()| Vec::new())
            }
            "DELETE" => fs::remove_file(path).map(|()| Vec::new()),
            _ => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    fn list(&self, query: &BTreeMap<String, String>) -> String {
        let [prefix, after] =
            ["prefix", "start-after"].map(|name| query.get(name).map_or("", String::as_str));
        let entry = |path: PathBuf| {
            let key = path.strip_prefix(&self.root).ok()?.to_str().filter(|key| *key > after)?;
            if let Some((folder, _)) = key.strip_prefix(prefix)?.split_once('/')
                && query.contains_key("delimiter")
            {
                return Some(format!(
                    "<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"
                ));
            }
            let file = path.metadata().ok()?;
            let (size, time) = (file.len(), humantime::format_rfc3339(file.modified().ok()?));
            Some(format!(
                "<Contents><Key>{key}</Key><Size>{size}</Size><LastModified>{time}</LastModified></Contents>"
            ))
        };
        let entries: BTreeSet<_> = files(&self.root).into_iter().filter_map(entry).collect();
        format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(entries))
    }
}
