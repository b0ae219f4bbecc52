//! The queries of the dashboard and the alerts, and the series that they name.

use std::collections::BTreeSet;

use serde_json::Value;

use super::prometheus::Prometheus;

/// Series that a healthy cluster does not have, and the reason. A query that names one may find nothing.
const ABSENT: &[(&str, &str)] = &[
    ("ALERTS", "no alert fires"),
    ("kvdb_bucket_closed", "no move or restore is interrupted"),
    ("kvdb_http_accept_errors_total", "counted from the first refused connection on"),
    (r#"route!="script",status="500""#, "no node has an internal error"),
];
/// How the names of metrics begin. Prometheus adds `up`.
const BEGINNINGS: [&str; 3] = ["kvdb_", "process_", "ALERTS"];

/// A query of a panel or an alert.
pub(super) struct Query {
    /// The panel or alert.
    pub(super) owner: String,
    pub(super) expr: String,
    /// The text that may name labels of the series.
    pub(super) text: String,
    /// True if the query finds series only in trouble.
    pub(super) is_alert: bool,
}

impl Query {
    /// The queries of all panels, for all jobs and instances.
    pub(super) fn of_dashboard(dashboard: &Value) -> Vec<Self> {
        let mut queries = Vec::new();
        for panel in dashboard["panels"].as_array().into_iter().flatten() {
            for target in panel["targets"].as_array().into_iter().flatten() {
                let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
                let expr = text(&target["expr"]).replace("$__rate_interval", "10s");
                queries.push(Query {
                    owner: text(&panel["title"]),
                    expr: expr.replace("$job", ".+").replace("$instance", ".+"),
                    text: text(&target["legendFormat"]),
                    is_alert: false,
                });
            }
        }
        queries
    }

    /// The query of an alert that Prometheus has loaded.
    pub(super) fn of_alert(rule: &Value) -> Self {
        Query {
            owner: rule["name"].as_str().unwrap_or_default().to_owned(),
            expr: rule["query"].as_str().unwrap_or_default().to_owned(),
            text: rule["annotations"].to_string().replace("$labels.", ""),
            is_alert: true,
        }
    }

    /// Checks that the expression is right, and that the series and labels that it names exist.
    pub(super) async fn check(&self, prometheus: &Prometheus) -> Result<(), String> {
        let fail = |reason: String| format!("{}: {reason}\n    {}", self.owner, self.expr);
        let found = prometheus.query(&self.expr).await.map_err(fail)?;
        let (mut labels, mut is_absent) = (BTreeSet::new(), false);
        for selector in selectors(&self.expr) {
            let series = prometheus.query(selector).await.map_err(fail)?;
            let known = ABSENT.iter().any(|(part, _)| selector.replace(", ", ",").contains(part));
            if series.is_empty() && !known {
                return Err(fail(format!("no series: {selector}")));
            }
            is_absent |= series.is_empty();
            labels.extend(label_names(&series));
        }
        if !self.is_alert && !is_absent {
            if found.is_empty() {
                return Err(fail("no result".to_owned()));
            }
            labels = label_names(&found);
        }
        let missing = named_labels(&self.text).find(|name| !is_absent && !labels.contains(*name));
        missing.map_or(Ok(()), |name| Err(fail(format!("no label `{name}` in {labels:?}"))))
    }
}

fn label_names(series: &[Value]) -> BTreeSet<String> {
    let labels = series.iter().filter_map(|one| one["metric"].as_object());
    labels.flat_map(|labels| labels.keys().cloned()).collect()
}

/// The labels that a legend or an alert's text names: the words in `{{ }}`, without functions and `$value`.
fn named_labels(text: &str) -> impl Iterator<Item = &str> {
    let inside = text.split("{{").skip(1).filter_map(|rest| rest.split_once("}}"));
    inside.map(|(word, _)| word.trim()).filter(|word| !word.starts_with("$value"))
}

/// The metrics in an expression, each with its labels in braces.
fn selectors(expr: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut found = Vec::new();
    let mut rest = expr;
    while let Some(start) = rest.find(is_word) {
        rest = &rest[start..];
        let end = rest.find(|c| !is_word(c)).unwrap_or(rest.len());
        let name = &rest[..end];
        let is_metric = name == "up" || BEGINNINGS.iter().any(|begin| name.starts_with(begin));
        let braces = rest[end..].starts_with('{').then(|| rest[end..].find('}')).flatten();
        let end = braces.map_or(end, |close| end + close + 1);
        if is_metric {
            found.push(&rest[..end]);
        }
        rest = &rest[end..];
    }
    found
}

#[test]
fn selectors_are_found_in_expressions() {
    let expr = r#"sum by (job) (rate(kvdb_a_total{b="c"}[5m])) / on (job) up > 1"#;
    assert_eq!(selectors(expr), [r#"kvdb_a_total{b="c"}"#, "up"]);
}
