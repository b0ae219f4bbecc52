//! Scripts that compute for long, on a real node: where they run, and that a bucket stays in order.

use std::collections::BTreeMap;

use kvdb_engine::script::{HttpRequest, ScriptCall};
use kvdb_rows::kv::{ScriptMode, ScriptName};

use super::*;

const RUNS: u64 = 6;
/// Far more than it takes to be found slow.
const LONG: &str = "for i = 1, 300000 do end local _, n = kvdb.incr('n', 1) kvdb.say(n)";

const QUICK: &str = "local _, n = kvdb.incr('n', 1) kvdb.say(n)";

async fn run(node: &Node, bucket: &BucketName, request: BucketRequest) -> u64 {
    let response = node.database().execute(bucket, request, None).await.unwrap();
    String::from_utf8_lossy(&response.body).trim().parse().unwrap()
}

fn call(name: &str) -> BucketRequest {
    let request = HttpRequest { method: "POST".into(), ..HttpRequest::default() };
    let call = ScriptCall::new(ScriptName::parse(name).unwrap(), BTreeMap::new(), request);
    BucketRequest::Run(call, Credential::NONE)
}

async fn upload(node: &Node, bucket: &BucketName, name: &str, source: &str) {
    let name = ScriptName::parse(name).unwrap();
    let (source, mode) = (source.to_owned(), ScriptMode::default());
    let put = operation(Operation::PutScript { name, source, mode, condition: Default::default() });
    node.database().execute(bucket, put, None).await.unwrap();
}

/// The nice values of this process's threads for scripts and writes.
fn niceness() -> Vec<i32> {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap();
    let stats =
        tasks.filter_map(|task| std::fs::read_to_string(task.unwrap().path().join("stat")).ok());
    stats
        .filter_map(|stat| {
            let (name, fields) = stat.rsplit_once(')').unwrap();
            let is_ours = name.contains("(executor-") || name.contains("(slow-");
            is_ours.then(|| fields.split_whitespace().nth(16).unwrap().parse().unwrap())
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux")]
async fn long_scripts_run_on_niced_threads_and_their_bucket_stays_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let node = start(&dir, 1).await.remove(0);
    let (long, other) = (BucketName::parse("long").unwrap(), BucketName::parse("other").unwrap());
    for bucket in [&long, &other] {
        node.database().create_bucket(bucket.clone(), PolicyPatch::default(), None).await.unwrap();
    }
    upload(&node, &long, "long", LONG).await;
    upload(&node, &long, "quick", QUICK).await;
    let usual = *niceness().iter().min().unwrap();
    for number in 0..RUNS {
        // All at once: the lanes change within the bucket's queue.
        let (first, second, third) = tokio::join!(
            run(&node, &long, call("long")),
            run(&node, &long, call("quick")),
            run(&node, &long, increment("n")),
        );
        let mut told = [first, second, third];
        assert_eq!(told[0], 3 * number + 1, "in the order of the calls");
        told.sort_unstable();
        assert_eq!(told, [1, 2, 3].map(|count| 3 * number + count), "each once");
        assert_eq!(run(&node, &other, increment("n")).await, number + 1);
    }
    let niceness = niceness();
    assert!(niceness.iter().any(|nice| *nice > usual), "{niceness:?}");
    // Two places in the fast lane.
    assert!(niceness.iter().filter(|nice| **nice == usual).count() >= 2, "{niceness:?}");
    node.shutdown().await.unwrap();
}

/// Threads that compute all the time, until this is dropped.
struct Spinners(Arc<AtomicBool>, Vec<std::thread::JoinHandle<()>>);

impl Spinners {
    fn start(count: usize) -> Self {
        let stopped = Arc::new(AtomicBool::new(false));
        let spin = |stopped: Arc<AtomicBool>| {
            std::thread::spawn(move || while !stopped.load(Ordering::Relaxed) {})
        };
        let threads = (0..count).map(|_| spin(Arc::clone(&stopped))).collect();
        Spinners(stopped, threads)
    }
}

impl Drop for Spinners {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
        self.1.drain(..).for_each(|thread| thread.join().unwrap());
    }
}

/// The least time that a script takes, of some runs.
async fn least(node: &Node, bucket: &BucketName) -> Duration {
    let mut least = Duration::MAX;
    for _ in 0..RUNS {
        let begun = Instant::now();
        run(node, bucket, call("long")).await;
        least = least.min(begun.elapsed());
    }
    least
}

mod ci {
    use super::*;

    mod alone {
        use super::*;

        /// A script that yielded always would wait for a slice of somebody else's after each tenth of a millisecond of its own.
        #[tokio::test(flavor = "multi_thread")]
        async fn a_long_script_gets_its_share_of_a_busy_machine() {
            let dir = tempfile::tempdir().unwrap();
            let node = start(&dir, 1).await.remove(0);
            let bucket = BucketName::parse("long").unwrap();
            node.database()
                .create_bucket(bucket.clone(), PolicyPatch::default(), None)
                .await
                .unwrap();
            upload(&node, &bucket, "long", LONG).await;
            let alone = least(&node, &bucket).await;
            let cores = std::thread::available_parallelism().unwrap().get();
            let spinners = Spinners::start(2 * cores);
            let beside = least(&node, &bucket).await;
            drop(spinners);
            // Its nice value leaves it a seventh of a core beside two, and less where other tests run. With a yield
            // each time it took longer than that.
            assert!(
                beside < 20 * alone,
                "{alone:?} alone, {beside:?} beside two threads on each core"
            );
            node.shutdown().await.unwrap();
        }
    }
}
