//! The parts of a Grafana dashboard, and their JSON: panels flow from left to right into rows.
//!
//! Grafana fills in what is left out. `$datasource`, `$job` and `$instance` are chosen at the top of the dashboard.

use serde_json::{Value, json};

/// Columns of a dashboard.
const COLUMNS: u32 = 24;
/// The version of the format that Grafana 10 writes; later ones convert it.
const SCHEMA_VERSION: u32 = 38;
/// Colours of good, doubtful and bad values.
pub(super) const GOOD: &str = "green";
pub(super) const DOUBTFUL: &str = "orange";
pub(super) const BAD: &str = "red";

/// A query and the name of its series.
pub(super) struct Query {
    expr: String,
    legend: &'static str,
}

/// A panel of any kind.
pub(super) struct Panel {
    kind: &'static str,
    title: &'static str,
    description: &'static str,
    size: (u32, u32),
    queries: Vec<Query>,
    /// Defaults of all series: unit, limits, names of values.
    defaults: Value,
    options: Value,
    /// True if only the present value counts.
    instant: bool,
    transformations: Value,
}

/// A heading and the panels below it.
pub(super) struct Row {
    pub(super) title: &'static str,
    pub(super) panels: Vec<Panel>,
}

impl Panel {
    fn new(kind: &'static str, title: &'static str, description: &'static str) -> Self {
        Panel {
            kind,
            title,
            description,
            size: (12, 8),
            queries: Vec::new(),
            defaults: json!({}),
            options: json!({}),
            instant: false,
            transformations: json!([]),
        }
    }

    /// One large value, coloured by how good it is.
    pub(super) fn stat(title: &'static str, unit: &str, description: &'static str) -> Self {
        let options = json!({
            "colorMode": "background",
            "graphMode": "none",
            "reduceOptions": { "calcs": ["lastNotNull"], "fields": "", "values": false },
        });
        let defaults = json!({ "unit": unit });
        Panel {
            size: (4, 4),
            instant: true,
            options,
            defaults,
            ..Panel::new("stat", title, description)
        }
    }

    /// Lines over time.
    pub(super) fn lines(title: &'static str, unit: &str, description: &'static str) -> Self {
        let options = json!({
            "legend": { "displayMode": "list", "placement": "bottom", "showLegend": true },
            "tooltip": { "mode": "multi", "sort": "desc" },
        });
        let custom = json!({ "lineWidth": 1, "fillOpacity": 10, "showPoints": "never" });
        let defaults = json!({ "unit": unit, "min": 0, "custom": custom });
        Panel { options, defaults, ..Panel::new("timeseries", title, description) }
    }

    /// A bar for each series, whose colour is its state over time.
    pub(super) fn states(title: &'static str, description: &'static str) -> Self {
        let options = json!({
            "legend": { "displayMode": "list", "placement": "bottom", "showLegend": true },
            "mergeValues": true,
            "rowHeight": 0.8,
            "showValue": "never",
        });
        Panel { options, ..Panel::new("state-timeline", title, description) }
    }

    /// A table of the present series: these labels, and the value if it has a name.
    pub(super) fn table(
        title: &'static str,
        unit: &str,
        description: &'static str,
        labels: &[&str],
        value: Option<&str>,
    ) -> Self {
        let columns = labels.iter().copied().chain(value.map(|_| "Value"));
        let order: serde_json::Map<_, _> =
            columns.clone().zip(0..).map(|(name, at)| (name.to_owned(), json!(at))).collect();
        let names: Vec<_> = columns.collect();
        let transformations = json!([
            { "id": "filterFieldsByName", "options": { "include": { "names": names } } },
            { "id": "organize", "options": {
                "indexByName": order,
                "renameByName": { "Value": value.unwrap_or_default() },
            } },
        ]);
        let defaults = json!({ "unit": unit });
        let instant = true;
        Panel { instant, transformations, defaults, ..Panel::new("table", title, description) }
    }

    /// Adds a query. `{@}` in it stands for the chosen jobs and instances, `[@]` for a time that fits the graph.
    pub(super) fn query(mut self, expr: &str, legend: &'static str) -> Self {
        let expr = expr.replace("[@]", "[$__rate_interval]");
        let expr = expr.replace('@', r#"job=~"$job", instance=~"$instance""#);
        self.queries.push(Query { expr, legend });
        self
    }

    pub(super) fn size(self, width: u32, height: u32) -> Self {
        Panel { size: (width, height), ..self }
    }

    /// Colours values from these on; lines get a limit there.
    pub(super) fn steps(mut self, first: &str, steps: &[(f64, &str)]) -> Self {
        let is_line = self.kind == "timeseries";
        let first = json!({ "color": if is_line { "transparent" } else { first }, "value": null });
        let steps = steps.iter().map(|(from, color)| json!({ "color": color, "value": from }));
        let steps: Vec<_> = std::iter::once(first).chain(steps).collect();
        self.defaults["thresholds"] = json!({ "mode": "absolute", "steps": steps });
        if is_line {
            self.defaults["custom"]["thresholdsStyle"] = json!({ "mode": "dashed" });
        }
        self
    }

    /// Draws a limit at which an alert fires.
    pub(super) fn limit(self, at: f64) -> Self {
        self.steps(GOOD, &[(at, BAD)])
    }

    /// Shows words and colours for the values 0, 1, 2 …
    pub(super) fn words(mut self, words: &[(&str, &str)]) -> Self {
        let words = words.iter().enumerate().map(|(value, (text, color))| {
            (value.to_string(), json!({ "text": text, "color": color, "index": value }))
        });
        let words: serde_json::Map<_, _> = words.collect();
        self.defaults["mappings"] = json!([{ "type": "value", "options": words }]);
        self
    }

    /// Shows these words if there are no series.
    pub(super) fn if_none(mut self, words: &str) -> Self {
        self.defaults["noValue"] = json!(words);
        self
    }

    /// Sets the lowest value of the axis, or has Grafana choose it.
    pub(super) fn from(mut self, lowest: Option<f64>) -> Self {
        self.defaults["min"] = json!(lowest);
        self
    }

    fn json(self, id: usize, (x, y): (u32, u32)) -> Value {
        let source = json!({ "type": "prometheus", "uid": "${datasource}" });
        let format = if self.kind == "table" { "table" } else { "time_series" };
        let targets = self.queries.iter().zip('A'..).map(|(query, letter)| {
            json!({
                "refId": letter,
                "datasource": source,
                "expr": query.expr,
                "legendFormat": query.legend,
                "format": format,
                "instant": self.instant,
                "range": !self.instant,
            })
        });
        let targets: Vec<_> = targets.collect();
        json!({
            "id": id,
            "type": self.kind,
            "title": self.title,
            "description": self.description,
            "gridPos": { "x": x, "y": y, "w": self.size.0, "h": self.size.1 },
            "datasource": source,
            "targets": targets,
            "fieldConfig": { "defaults": self.defaults, "overrides": [] },
            "options": self.options,
            "transformations": self.transformations,
        })
    }
}

/// The whole dashboard.
pub(super) fn dashboard(title: &str, description: &str, rows: Vec<Row>) -> Value {
    json!({
        "uid": "kvdb",
        "title": title,
        "description": description,
        "tags": ["kvdb"],
        "schemaVersion": SCHEMA_VERSION,
        "editable": true,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": { "from": "now-1h", "to": "now" },
        "timezone": "browser",
        "templating": { "list": [
            { "name": "datasource", "label": "Data source", "type": "datasource", "query": "prometheus" },
            chosen("job", "Job", "label_values(kvdb_node_ready, job)"),
            // `up` also has the nodes that are down.
            chosen("instance", "Instance", r#"label_values(up{job=~"$job"}, instance)"#),
        ] },
        "panels": laid_out(rows),
    })
}

/// A variable with the values of a label: one, several or all.
fn chosen(name: &str, label: &str, query: &str) -> Value {
    json!({
        "name": name,
        "label": label,
        "type": "query",
        "datasource": { "type": "prometheus", "uid": "${datasource}" },
        "query": { "query": query, "refId": "StandardVariableQuery" },
        "refresh": 2,
        "sort": 1,
        "multi": true,
        "includeAll": true,
        "allValue": ".+",
        "current": { "text": ["All"], "value": ["$__all"] },
    })
}

/// Gives each heading and panel its place.
fn laid_out(rows: Vec<Row>) -> Vec<Value> {
    let mut placed = Vec::new();
    let mut y = 0;
    for row in rows {
        placed.push(json!({
            "id": placed.len() + 1,
            "type": "row",
            "title": row.title,
            "collapsed": false,
            "gridPos": { "x": 0, "y": y, "w": COLUMNS, "h": 1 },
            "panels": [],
        }));
        y += 1;
        let (mut x, mut height) = (0, 0);
        for panel in row.panels {
            let (w, h) = panel.size;
            if x + w > COLUMNS {
                (x, y, height) = (0, y + height, 0);
            }
            placed.push(panel.json(placed.len() + 1, (x, y)));
            (x, height) = (x + w, height.max(h));
        }
        y += height;
    }
    placed
}
