//! The Rust driver of `make bench ARGS=clients`: `bench_driver URL VALUE`.
//!
//! `Driver` in `cluster-tests/bench/clients/__main__.py` describes its input.

use std::cell::Cell;
use std::error::Error;
use std::future::ready;
use std::io::{self, Write};

use futures::{StreamExt, TryStreamExt, stream};
use kvdb_client::{Bucket, Bytes, Change, Client, EventKind, Job, ListOptions, Start, WorkOptions};
use rustix::time::{ClockId, clock_gettime};
use tokio::sync::Notify;

const AT_ONCE: usize = 32;

type Checked = Result<(), Box<dyn Error>>;

struct Driver {
    bucket: Bucket,
    text: String,
    value: Bytes,
    /// The version of the write that has returned last.
    version: Cell<u64>,
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Checked {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [url, text] = arguments.as_slice() else {
        return Err("usage: bench_driver URL VALUE".into());
    };
    let driver = Driver {
        bucket: Client::new(url)?.bucket("bench"),
        text: text.clone(),
        value: Bytes::from(text.clone()),
        version: Cell::new(0),
    };
    for line in io::stdin().lines() {
        let line = line?;
        let (work, count) = line.split_once(' ').ok_or("expected WORK COUNT")?;
        driver.perform(work, count.parse()?).await?;
    }
    Ok(())
}

impl Driver {
    async fn perform(&self, work: &str, count: usize) -> Checked {
        // A watch reports once it is open.
        if work != "watch" {
            report()?;
        }
        match work {
            "read" => calls(count, |number| self.read(number)).await?,
            "write" => calls(count, |number| self.write(number)).await?,
            "script" => calls(count, |_| self.script()).await?,
            "list" => self.list(count).await?,
            "watch" => self.watch(count).await?,
            "worker" => self.worker(count).await?,
            _ => return Err(format!("there is no work `{work}`").into()),
        }
        report()
    }

    async fn read(&self, number: usize) -> Checked {
        let found = self.bucket.get(format!("record:{number}")).await?;
        check(found.is_some_and(|found| found.bytes == self.value))
    }

    async fn write(&self, number: usize) -> Checked {
        let before = self.version.get();
        let version = self.bucket.set(format!("written:{number}"), self.value.clone()).await?;
        self.version.set(version);
        check(version > before)
    }

    async fn script(&self) -> Checked {
        let response = self.bucket.run("echo", &[("value", self.text.as_str())]).await?;
        check(response.body == self.value)
    }

    async fn list(&self, count: usize) -> Checked {
        let options = ListOptions { values: true, ..ListOptions::default() };
        let (mut list, mut found) = (self.bucket.list("record:", &options), 0);
        while let Some(entry) = list.next().await? {
            found += usize::from(entry.value.as_ref() == Some(&self.value));
        }
        check(found == count)
    }

    async fn watch(&self, count: usize) -> Checked {
        let mut watch = self.bucket.watch("event", Start::Now);
        check(watch.next().await?.kind == EventKind::Start)?;
        report()?;
        for _ in 0..count {
            let changes = watch.next().await?.changes;
            check(matches!(changes.as_slice(), [Change::Set(_, new)] if new.bytes == self.value))?;
        }
        Ok(())
    }

    async fn worker(&self, count: usize) -> Checked {
        let (stop, mut taken) = (Notify::new(), 0);
        let handler = |job: Job| {
            taken += 1;
            if taken == count {
                stop.notify_one();
            }
            // A job that fails stays in the queue, which fails the benchmark.
            ready(if job.payload == self.value { Ok(()) } else { Err("a wrong payload") })
        };
        self.bucket.queue("jobs").work(&WorkOptions::default(), stop.notified(), handler).await?;
        Ok(())
    }
}

async fn calls<F: Future<Output = Checked>>(count: usize, call: impl FnMut(usize) -> F) -> Checked {
    stream::iter(0..count).map(Ok).try_for_each_concurrent(AT_ONCE, call).await
}

fn check(is_right: bool) -> Checked {
    if is_right { Ok(()) } else { Err("a wrong result".into()) }
}

fn report() -> Checked {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    writeln!(io::stdout(), "{}", time.tv_sec * 1_000_000 + time.tv_nsec / 1000)?;
    Ok(())
}
