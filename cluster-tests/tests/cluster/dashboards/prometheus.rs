//! A real Prometheus that reads the nodes of a cluster, by the example configuration of `deploy/monitoring`.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use cluster_tests::cluster::Cluster;
use cluster_tests::http::Http;
use cluster_tests::location::free_port;
use cluster_tests::scenario::Scenario;
use cluster_tests::tls::Certificates;
use cluster_tests::wait::{self, holds};
use serde_json::Value;

/// Maximum time until it answers.
const START: Duration = Duration::from_secs(30);

/// The process; dropping it ends it.
pub(super) struct Prometheus {
    child: Child,
    url: String,
    http: Http,
}

impl Prometheus {
    /// Starts it, and waits until it answers.
    pub(super) async fn start(
        scenario: &Scenario,
        cluster: &Cluster,
        certificates: &Certificates,
    ) -> Self {
        let dir = scenario.dir().join("prometheus");
        fs::create_dir(&dir).unwrap();
        fs::copy(files().join("rules.yml"), dir.join("rules.yml")).unwrap();
        fs::write(dir.join("prometheus.yml"), configuration(cluster, certificates)).unwrap();
        let address = format!("127.0.0.1:{}", free_port());
        let log = File::create(dir.join("log")).unwrap();
        let child = Command::new("prometheus")
            .arg(format!("--config.file={}", dir.join("prometheus.yml").display()))
            .arg(format!("--storage.tsdb.path={}", dir.join("data").display()))
            .arg(format!("--web.listen-address={address}"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap();
        let prometheus =
            Prometheus { child, url: format!("http://{address}"), http: Http::default() };
        wait::until("Prometheus", START, async || {
            let reply = prometheus.http.get(format!("{}/-/ready", prometheus.url)).send().await;
            let reply = reply.map_err(|failure| failure.reason)?;
            let log = || fs::read_to_string(dir.join("log")).unwrap_or_default();
            holds(reply.status == 200, || format!("{reply}\n{}", log()))
        })
        .await;
        prometheus
    }

    /// The present series of an expression, each with its labels; an error if it is wrong.
    pub(super) async fn query(&self, expr: &str) -> Result<Vec<Value>, String> {
        let data = self.request(&format!("query?query={}", escaped(expr))).await?;
        data["result"].as_array().cloned().ok_or_else(|| format!("no list: {data}"))
    }

    /// The alerting rules that it has loaded, each with the name of its `group`.
    pub(super) async fn alerts(&self) -> Result<Vec<Value>, String> {
        let mut data = self.request("rules?type=alert").await?;
        let groups = data["groups"].as_array_mut().ok_or("no groups")?;
        let rules = groups.iter_mut().flat_map(|group| {
            let name = group["name"].clone();
            let mut rules = group["rules"].as_array().cloned().unwrap_or_default();
            rules.iter_mut().for_each(|rule| rule["group"] = name.clone());
            rules
        });
        Ok(rules.collect())
    }

    async fn request(&self, path: &str) -> Result<Value, String> {
        let reply = self.http.get(format!("{}/api/v1/{path}", self.url)).send().await;
        let mut reply = reply.map_err(|failure| failure.reason)?.json();
        holds(reply["status"] == "success", || reply["error"].to_string())?;
        Ok(reply["data"].take())
    }
}

impl Drop for Prometheus {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The directory of the dashboard and the alerts.
pub(super) fn files() -> PathBuf {
    Scenario::checkout().join("deploy/monitoring")
}

/// The example, with the nodes' addresses, a scrape each second, and its lines for TLS.
fn configuration(cluster: &Cluster, certificates: &Certificates) -> String {
    let mut text = fs::read_to_string(files().join("prometheus.yml")).unwrap();
    let mut replace = |from: &str, to: &str| {
        assert!(text.contains(from), "the example has no `{from}`");
        text = text.replace(from, to);
    };
    for id in cluster.ids() {
        let address = cluster.url(id).trim_start_matches("https://").to_owned();
        replace(&format!("10.0.0.{id}:7400"), &address);
    }
    replace("interval: 15s", "interval: 1s");
    replace("# scheme: https", "scheme: https");
    replace("# tls_config:", "tls_config:");
    replace(
        "#   ca_file: /etc/prometheus/kvdb-ca.pem",
        &format!("  ca_file: {}", certificates.text("ca.pem")),
    );
    text
}

/// Writes all but letters and digits as `%XX`.
fn escaped(text: &str) -> String {
    let escape = |byte: u8| match byte {
        b if b.is_ascii_alphanumeric() => char::from(b).to_string(),
        b => format!("%{b:02X}"),
    };
    text.bytes().map(escape).collect()
}
