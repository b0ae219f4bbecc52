//! Workers of a Valkey stream with a consumer group. As in KVdb, each step of a job is synced before the next begins.

use std::io::{self, Write as _};
use std::time::Instant;

use kvdb::cli::bench::generator::{CALL_MAX, Client, Plan};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::coordination::PAYLOAD;
use super::resp::{self, Reply};
use super::valkey::{WAIT, broken, connected};

/// The key of the stream.
pub const STREAM: &str = "jobs";
/// The name of the consumer group.
pub const GROUP: &str = "workers";

/// The next step of a worker. Because a worker pushes first, a job is always there to take.
#[derive(Debug, PartialEq)]
enum Step {
    Push,
    Take,
    Ack(String),
}

/// The protocol of one worker, without its connection.
struct Consumer {
    name: String,
    step: Step,
    output: Vec<u8>,
    /// The step's replies so far, with arrays flattened.
    replies: Vec<Reply>,
    missing_replies: i64,
}

impl Consumer {
    fn new(index: usize) -> Self {
        let (name, output, replies) = (format!("worker-{index}"), Vec::new(), Vec::new());
        Consumer { name, step: Step::Push, output, replies, missing_replies: 0 }
    }

    /// Returns the commands of the next step.
    fn begin(&mut self) -> &[u8] {
        self.output.clear();
        self.replies.clear();
        let name = self.name.as_str();
        let mut add = |words: &[&str]| {
            resp::command(&mut self.output, words);
            self.missing_replies += 1;
        };
        match &self.step {
            Step::Push => add(&["XADD", STREAM, "*", "payload", PAYLOAD]),
            Step::Take => {
                add(&["XREADGROUP", "GROUP", GROUP, name, "COUNT", "1", "STREAMS", STREAM, ">"]);
            }
            Step::Ack(id) => {
                add(&["XACK", STREAM, GROUP, id]);
                add(&["XDEL", STREAM, id]);
            }
        }
        add(&WAIT);
        &self.output
    }

    /// Takes one reply. Returns true if it completes the step.
    fn receive(&mut self, reply: Reply) -> Result<bool, String> {
        use Reply::{Array, Bulk, Integer};
        self.missing_replies -= 1;
        match reply {
            Array(length) => self.missing_replies += length.max(0),
            reply => self.replies.push(reply),
        }
        if self.missing_replies > 0 {
            return Ok(false);
        }
        let [results @ .., Integer(1), Integer(1..)] = self.replies.as_slice() else {
            return Err(format!("valkey: not synced on a majority: {:?}", self.replies));
        };
        self.step = match (&self.step, results) {
            (Step::Push, [Bulk(Some(_))]) => Step::Take,
            (Step::Take, [_stream, Bulk(Some(id)), _field, Bulk(Some(payload))])
                if payload == PAYLOAD.as_bytes() =>
            {
                Step::Ack(String::from_utf8_lossy(id).into_owned())
            }
            (Step::Ack(_), [Integer(1), Integer(1)]) => Step::Push,
            (step, _) => return Err(format!("valkey: {results:?} in reply to {step:?}")),
        };
        Ok(true)
    }
}

/// A client whose call pushes a job, takes one, and acknowledges it.
pub struct ValkeyWorker {
    stream: BufReader<TcpStream>,
    consumer: Consumer,
}

impl ValkeyWorker {
    /// Connects to the primary.
    pub async fn connect(address: &str, index: usize) -> Result<Self, String> {
        Ok(ValkeyWorker { stream: connected(address).await?, consumer: Consumer::new(index) })
    }
}

impl Client for ValkeyWorker {
    async fn call(&mut self, _serial: u64) -> Result<(), String> {
        loop {
            self.stream.get_mut().write_all(self.consumer.begin()).await.map_err(broken)?;
            while !self.consumer.receive(resp::read(&mut self.stream).await.map_err(broken)?)? {}
            if self.consumer.step == Step::Push {
                return Ok(());
            }
        }
    }
}

/// Returns the jobs per second of a minimal client, like [`transfer_in_turn`](super::valkey::transfer_in_turn).
pub fn work_in_turn(plan: &Plan, address: &str) -> Result<f64, String> {
    let mut workers = std::collections::VecDeque::new();
    for index in 0..plan.clients {
        let mut stream = std::net::TcpStream::connect(address).map_err(broken)?;
        stream.set_nodelay(true).map_err(broken)?;
        stream.set_read_timeout(Some(CALL_MAX)).map_err(broken)?;
        let mut consumer = Consumer::new(index);
        stream.write_all(consumer.begin()).map_err(broken)?;
        workers.push_back((io::BufReader::new(stream), consumer));
    }
    let (counted_from, mut done) = (Instant::now() + plan.warmup, 0);
    while let Some((mut stream, mut consumer)) = workers.pop_front() {
        while !consumer.receive(resp::read_blocking(&mut stream).map_err(broken)?)? {}
        if consumer.step == Step::Push {
            let now = Instant::now();
            if now >= counted_from + plan.duration {
                continue;
            }
            done += u32::from(now >= counted_from);
        }
        stream.get_mut().write_all(consumer.begin()).map_err(broken)?;
        workers.push_back((stream, consumer));
    }
    Ok(f64::from(done) / plan.duration.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the step that follows these replies, whose lines are separated by `|`.
    fn after(step: Step, replies: &str) -> Result<Step, String> {
        let (mut consumer, text) =
            (Consumer { step, ..Consumer::new(0) }, replies.replace('|', "\r\n"));
        consumer.begin();
        let mut input = text.as_bytes();
        while !consumer.receive(resp::read_blocking(&mut input).unwrap())? {}
        assert!(input.is_empty());
        Ok(consumer.step)
    }

    #[test]
    fn a_step_counts_only_if_it_had_an_effect_and_is_synced() {
        let ack = || Step::Ack("7-0".to_owned());
        let job = format!("*1|*2|$4|jobs|*1|*2|$3|7-0|*2|$7|payload|$17|{PAYLOAD}|*2|:1|:2|");
        assert_eq!(after(Step::Push, "$3|7-0|*2|:1|:1|"), Ok(Step::Take));
        assert_eq!(after(Step::Take, &job), Ok(ack()));
        assert_eq!(after(ack(), ":1|:1|*2|:1|:1|"), Ok(Step::Push));
        assert!(after(Step::Push, "$3|7-0|*2|:1|:0|").is_err());
        assert!(after(Step::Take, "*-1|*2|:1|:1|").is_err());
        assert!(after(ack(), ":0|:1|*2|:1|:1|").is_err());
    }
}
