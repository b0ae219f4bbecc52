//! The calls of the Rust client that the shared table of cases cannot express.

use std::time::Duration;

use kvdb_client::{Bucket, Client, ErrorCode, Job, Start, WorkOptions, WriteOptions};
use parking_lot::Mutex;
use tokio::net::TcpListener;
use tokio::sync::{Notify, watch};

use super::*;
use crate::http::frontend::connections::serve;

/// Serves the node at a new URL, which accepts no further request while the returned flag is set.
async fn listen(edge: &HttpLayer) -> (String, watch::Sender<bool>) {
    let (listener, is_silent) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), watch::Sender::new(false));
    let (url, service, flag) = (
        format!("http://{}", listener.local_addr().unwrap()),
        edge.service.clone(),
        is_silent.clone(),
    );
    let handler = move |request, origin| {
        let (service, mut flag) = (service.clone(), flag.subscribe());
        async move {
            drop(flag.wait_for(|is_silent| !is_silent).await);
            service.respond(request, origin).await
        }
    };
    tokio::spawn(serve(listener, None, 0, handler, std::future::pending()));
    (url, is_silent)
}

async fn strict_bucket() -> (HttpLayer, Bucket) {
    let edge = HttpLayer::start(Options::default()).await;
    edge.bucket("id=b&strict=true").await;
    let bucket = Client::new(&listen(&edge).await.0).unwrap().bucket("b");
    (edge, bucket)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_expiry_is_set_and_removed() {
    let (_edge, bucket) = strict_bucket().await;
    let expiry = async || bucket.get("k").await.unwrap().unwrap().expires_at;
    assert!(!bucket.expire("k", None).await.unwrap());
    bucket
        .set_expiring("k", "v", Duration::from_millis(600_500), &WriteOptions::default())
        .await
        .unwrap();
    assert!(expiry().await.is_some());
    assert!(bucket.expire("k", None).await.unwrap());
    assert_eq!(expiry().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_worker_retries_a_job_whose_last_finishing_script_was_refused() {
    let (edge, bucket) = strict_bucket().await;
    let finish = "if kvdb.var.status ~= '200' then kvdb.abort(tonumber(kvdb.var.status)) end";
    edge.send("PUT /b/scripts/finish", &[], finish).await;
    // Each job names the steps of its first attempt.
    let jobs =
        [("503", 2), ("409", 2), ("200 503", 2), ("503 200", 1), ("503 ack", 1), ("unrelated", 1)];
    let (queue, runs, stop) = (bucket.queue("q"), Mutex::new(Vec::new()), Notify::new());
    for (steps, _) in jobs {
        queue.push(steps).await.unwrap();
    }
    let handler = |job: Job| {
        let (bucket, steps) = (bucket.clone(), String::from_utf8(job.payload.to_vec()).unwrap());
        runs.lock().push(steps.clone());
        if runs.lock().len() == jobs.iter().map(|(_, runs)| runs).sum::<usize>() {
            stop.notify_one();
        }
        async move {
            for step in steps.split(' ').filter(|_| job.attempt == 1) {
                match step {
                    "ack" => bucket.queue("q").ack(&job.receipt).await?,
                    "unrelated" => drop(bucket.run("finish", &[("status", "503")]).await?),
                    status => drop(
                        bucket
                            .run("finish", &[("status", status), ("receipt", &job.receipt)])
                            .await?,
                    ),
                }
            }
            Ok::<_, kvdb_client::ClientError>(())
        }
    };
    let options = WorkOptions { backoff: Duration::ZERO, ..WorkOptions::default() };
    let work = queue.work(&options, stop.notified(), handler);
    tokio::time::timeout(Duration::from_secs(60), work)
        .await
        .expect("a refused job was lost")
        .unwrap();
    assert_eq!(
        jobs.map(|(steps, _)| (steps, runs.lock().iter().filter(|run| *run == steps).count())),
        jobs
    );
    assert_eq!(edge.request("GET /b/").await.body, "");
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        #[tokio::test(flavor = "multi_thread")]
        async fn a_worker_extends_retries_and_finishes_its_jobs_at_a_stop() {
            let (edge, bucket) = strict_bucket().await;
            let (queue, runs, stop) =
                (bucket.queue("q"), Mutex::new(Vec::new()), Arc::new(Notify::new()));
            for payload in ["slow", "poison", "good"] {
                queue.push(payload).await.unwrap();
            }
            let handler = |Job { payload, .. }| {
                runs.lock().push(payload.clone());
                let stop = Arc::clone(&stop);
                async move {
                    if payload == "slow" {
                        tokio::time::sleep(Duration::from_secs(3)).await;
                        stop.notify_one();
                        tokio::time::sleep(Duration::from_secs(1)).await;
                    }
                    if payload == "poison" { Err("boom") } else { Ok(()) }
                }
            };
            let options = WorkOptions {
                concurrency: 2,
                ttl: 2,
                backoff: Duration::from_millis(10),
                ..WorkOptions::default()
            };
            queue.work(&options, stop.notified(), handler).await.unwrap();
            assert_eq!(
                ["slow", "poison", "good"].map(|name| runs
                    .lock()
                    .iter()
                    .filter(|candidate| *candidate == name)
                    .count()),
                [1, 5, 1]
            );
            let left = edge.request("GET /b/").await.body;
            assert!(left.starts_with("q@queue:dead:") && left.lines().count() == 2, "{left}");
            let denied =
                bucket.with_key("wrong").queue("q").work(&options, stop.notified(), handler).await;
            assert_eq!(denied.unwrap_err().code(), Some(ErrorCode::Unauthorized));
        }

        #[tokio::test(flavor = "multi_thread")]
        async fn a_watch_leaves_a_node_that_answers_no_probe() {
            let ((first, _), (second, other)) = (strict_bucket().await, strict_bucket().await);
            let ((url, is_silent), (next, _)) = (listen(&first).await, listen(&second).await);
            let mut watch =
                Client::new(&format!("{url},{next}")).unwrap().bucket("b").watch("", Start::Now);
            watch.next().await.unwrap();
            is_silent.send_replace(true);
            other.set("k", "v").await.unwrap();
            let event = tokio::time::timeout(Duration::from_secs(9), watch.next()).await.unwrap();
            assert_eq!(event.unwrap().changes.len(), 1);
        }
    }
}
