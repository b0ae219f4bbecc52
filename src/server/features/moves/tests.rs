//! A bucket that does not serve here. The engine has the rules of the steps.

use kvdb_engine::features::moves::Step;
use kvdb_rows::kv::placement::{Birth, Destination, Move};
use kvdb_rows::kv::{BucketName, store};

use crate::features::apps::tests;
use crate::http::endpoints;
use crate::http::tests::{FORM, HttpLayer, retries};

/// The steps of a move of the bucket `b`.
struct Steps {
    edge: HttpLayer,
    of: Move,
    birth: Birth,
}

impl Steps {
    async fn start() -> Self {
        let edge = retries::on_host().await;
        edge.as_owner("PUT /b/k", "v").await;
        let (database, name) = (edge.node.database(), BucketName::parse("b").unwrap());
        let (cluster, bucket) = (
            database.cluster_id().to_owned(),
            store::bucket_id(&database.state().latest(), &name).unwrap().unwrap(),
        );
        let destination =
            Destination { urls: vec!["http://127.0.0.1:1".to_owned()], forwards: false };
        let of = Move {
            id: 1,
            source: (cluster.clone(), bucket, 0),
            target: cluster.clone(),
            destination,
        };
        Steps { edge, of, birth: Birth { cluster, bucket } }
    }

    async fn run(&self, step: Step) {
        self.edge
            .service
            .features()
            .moves
            .place(&BucketName::parse("b").unwrap(), step)
            .await
            .unwrap();
    }

    /// Sends every endpoint, as the owner and anonymously, and requests to the app.
    async fn expect_only(&self, status: u16) {
        let applied = self.edge.node.database().raft().status().applied_index;
        // These two are for the operator, and show no data of the bucket.
        let exempt = [crate::features::moves::endpoints::METRIC, "usage"];
        let of_bucket = endpoints::all().filter(|endpoint| {
            endpoint.path.contains("{bucket}") && !exempt.contains(&endpoint.metric)
        });
        let lines = of_bucket.map(|endpoint| {
            let query = endpoint
                .selected_by
                .first()
                .map_or(if endpoint.id == "showPolicy" { "policy" } else { "" }, |parameter| {
                    parameter.name
                });
            format!(
                "{} {}?{query}",
                endpoint.method,
                endpoint.path.replace("{bucket}", "b").replace(['{', '}'], "")
            )
        });
        let mut rejected = 0;
        for line in lines
            .chain(["GET /~b/a.txt", "POST /~b/", "GET /b/k?consistency=stale"].map(str::to_owned))
        {
            let lines = ("content-type", "application/jsonl");
            let headers = [tests::OWNER, lines];
            let is_batch = line.starts_with("POST /b/scripts/?");
            let (end, body) = if is_batch { (2, "{\"get\":\"k\"}\n") } else { (1, "") };
            for headers in [&headers[..end], &headers[1..end]] {
                let mut reply = self.edge.send(&line, headers, body).await;
                if is_batch && reply.body.contains(&format!("\"status\":{status}")) {
                    reply.status = status;
                }
                // A request that is malformed fails before its bucket is read.
                assert!([status, 400].contains(&reply.status), "{line}: {}", reply.brief());
                rejected += usize::from(reply.status == status);
            }
        }
        assert!(rejected > 100, "{rejected}");
        assert_eq!(self.edge.send("GET /b/k", &[("host", "app.test")], "").await.status, status);
        assert_eq!(self.edge.send("POST /", &[FORM, tests::OWNER], "id=b").await.status, 409);
        assert_eq!(self.edge.node.database().raft().status().applied_index, applied);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn no_endpoint_serves_a_bucket_in_any_other_state() {
    let steps = Steps::start().await;
    let of = || steps.of.clone();
    let health = async || {
        steps.edge.request("GET /-/cluster").await.body
            + &steps.edge.request("GET /metrics").await.body
    };
    steps.run(Step::Close(of())).await;
    steps.expect_only(503).await;
    let shown = health().await;
    assert!(
        shown.contains("kvdb bucket move") && shown.contains("kvdb_bucket_closed{bucket=\""),
        "{shown}"
    );
    steps.run(Step::Confirm(Some(of()), of().destination)).await;
    steps.expect_only(421).await;
    assert!(!health().await.contains("kvdb bucket move"));
    steps.run(Step::Finish(of())).await;
    steps.expect_only(421).await;
    steps.run(Step::Prepare { of: of(), birth: steps.birth.clone(), epoch: Some(2) }).await;
    steps.expect_only(503).await;
    steps.run(Step::Discard(of())).await;
    steps.run(Step::Forget(4)).await;
    assert_eq!(
        steps.edge.send("POST /", &[FORM, tests::OWNER], "id=b&secret_key=s").await.status,
        201
    );
    steps
        .run(Step::RestoreTo {
            id: 1,
            epoch: 0,
            point: kvdb_rows::kv::placement::Point { revision: 1, digest: 0 },
        })
        .await;
    assert_eq!(steps.edge.send("GET /b/k", &[tests::OWNER], "").await.status, 503);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_public_status_names_only_a_bucket_that_needs_a_key() {
    let steps = Steps::start().await;
    let status = async || steps.edge.request("GET /-/cluster").await.body;
    steps.edge.send("PATCH /b", &[FORM, tests::OWNER], "open_writes=true").await;
    steps.run(Step::Close(steps.of.clone())).await;
    assert!(status().await.contains("kvdb bucket move NAME --to http://127.0.0.1:1"));
    steps.run(Step::Reopen(steps.of.clone())).await;
    steps.edge.send("PATCH /b", &[FORM, tests::OWNER], "read_key=r&write_key=w").await;
    steps
        .run(Step::RestoreTo {
            id: 1,
            epoch: 1,
            point: kvdb_rows::kv::placement::Point { revision: 1, digest: 0 },
        })
        .await;
    assert!(status().await.contains("kvdb restore --from STORE --bucket b --in-place"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_resumes_across_an_aborted_move() {
    let steps = Steps::start().await;
    let since = steps.edge.as_owner("GET /b/k", "").await.header("x-kvdb-revision").to_owned();
    let line = format!("GET /b/?watch&since={since}");
    let open = steps.edge.respond(&line, &[tests::OWNER], "").await;
    steps.run(Step::Close(steps.of.clone())).await;
    let ended = axum::body::to_bytes(open.into_body(), 1 << 20).await.unwrap();
    assert!(String::from_utf8_lossy(&ended).contains("shutdown"), "{ended:?}");
    steps.run(Step::Reopen(steps.of.clone())).await;
    steps.edge.as_owner("PUT /b/later", "").await;
    let mut resumed =
        steps.edge.respond(&line, &[tests::OWNER], "").await.into_body().into_data_stream();
    while !String::from_utf8_lossy(&futures::StreamExt::next(&mut resumed).await.unwrap().unwrap())
        .contains("later")
    {}
}
