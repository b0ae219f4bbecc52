//! Clients of Valkey: one call at a time, or many in flight.

use std::io::{self, Read as _, Write as _};
use std::time::Instant;

use kvdb::cli::bench::generator::{CALL_MAX, Client, Plan, StreamClient};
use tokio::io::{AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use super::input::{Operation, RandomData, account, key};
use super::resp::{self, Reply};

/// The transfer as a Valkey script. Other clients never see a half-done transfer, but a script that fails
/// half-way keeps what it wrote.
pub const TRANSFER: &str = "\
local balances, amount = server.call('MGET', KEYS[1], KEYS[2]), ARGV[1] \
if not balances[1] or not balances[2] or tonumber(balances[1]) < tonumber(amount) then return 0 end \
server.call('DECRBY', KEYS[1], amount) \
server.call('INCRBY', KEYS[2], amount) \
return 1";

/// Waits until the primary and one replica have synced the connection's writes.
pub(super) const WAIT: [&str; 4] = ["WAITAOF", "1", "1", "0"];

/// A connection, and the commands to send over it.
pub struct ValkeyCommands {
    address: String,
    stream: BufReader<TcpStream>,
    output: Vec<u8>,
    script: String,
    operation: Operation,
    random: RandomData,
}

impl ValkeyCommands {
    /// Connects to a server; `script` is the SHA1 of the loaded transfer script.
    pub async fn connect(
        address: &str,
        script: &str,
        operation: Operation,
        random: RandomData,
    ) -> Result<Self, String> {
        let (stream, script) = (connected(address).await?, script.to_owned());
        let address = address.to_owned();
        Ok(ValkeyCommands { address, stream, output: Vec::new(), script, operation, random })
    }

    /// Adds the next command to the output; returns the expected reply.
    fn push_command(&mut self) -> Result<Reply, String> {
        let accounts = match self.operation {
            Operation::Put(keys) => {
                let key = key(self.random.below(keys));
                resp::command(&mut self.output, &["SET", &key, self.random.value()]);
                return Ok(Reply::Simple("OK".to_owned()));
            }
            Operation::Script(name, keys) => {
                let key = format!("{name}:{}", key(self.random.below(keys)));
                resp::command(&mut self.output, &["FCALL", name, "1", &key]);
                return Ok(Reply::Integer(1));
            }
            Operation::Transfer(accounts) => self.random.pair(accounts),
            Operation::PutOnce(_)
            | Operation::PutSized(..)
            | Operation::Get(_)
            | Operation::HotTransfer(_) => {
                return Err("not asked of Valkey".to_owned());
            }
        };
        let (from, to) = (account(accounts.0), account(accounts.1));
        let words = ["EVALSHA", &self.script, "2", &from, &to, "1"];
        resp::command(&mut self.output, &words);
        Ok(Reply::Integer(1))
    }

    /// Sends the commands, and returns their outcomes once they are durable.
    async fn exchange(&mut self, expected: Vec<Reply>) -> Result<Vec<Result<(), String>>, String> {
        let check = |(reply, expected): (Reply, Reply)| {
            if reply == expected { Ok(()) } else { Err(format!("valkey: {reply:?}")) }
        };
        Ok(self.replies(expected.len()).await?.into_iter().zip(expected).map(check).collect())
    }

    /// Sends the commands with a `WAITAOF` for the primary and one replica, in one write. Returns this many replies.
    async fn replies(&mut self, count: usize) -> Result<Vec<Reply>, String> {
        resp::command(&mut self.output, &WAIT);
        self.stream.get_mut().write_all(&self.output).await.map_err(broken)?;
        self.output.clear();
        let mut replies = Vec::new();
        for _ in 0..count {
            replies.push(resp::read(&mut self.stream).await.map_err(broken)?);
        }
        let mut copies = Vec::new();
        for _ in 0..3 {
            copies.push(resp::read(&mut self.stream).await.map_err(broken)?);
        }
        match copies[..] {
            [Reply::Array(2), Reply::Integer(1), Reply::Integer(1..)] => Ok(replies),
            _ => Err(format!("valkey: not synced on a majority: {copies:?}")),
        }
    }
}

pub(super) async fn connected(address: &str) -> Result<BufReader<TcpStream>, String> {
    let stream = TcpStream::connect(address).await.map_err(|e| format!("{address}: {e}"))?;
    stream.set_nodelay(true).map_err(|e| e.to_string())?;
    Ok(BufReader::new(stream))
}

#[expect(clippy::needless_pass_by_value, reason = "it maps errors")]
pub(super) fn broken(error: io::Error) -> String {
    format!("valkey: {error}")
}

/// A client with one call at a time.
pub struct ValkeyClient(pub ValkeyCommands);

impl Client for ValkeyClient {
    async fn call(&mut self, _serial: u64) -> Result<(), String> {
        self.0.output.clear();
        let expected = self.0.push_command()?;
        self.0.exchange(vec![expected]).await?.into_iter().collect()
    }
}

/// Returns the transfers per second of a minimal client, which serves blocking connections in turn.
///
/// Valkey sends the replies to a call and to its `WAITAOF` separately, so an event loop wakes twice for each transfer, on
/// the cores that the servers need. This client mostly finds both replies with one read.
pub fn transfer_in_turn(
    plan: &Plan,
    address: &str,
    script: &str,
    accounts: u64,
    mut random: RandomData,
) -> io::Result<f64> {
    let mut output = Vec::new();
    let mut send = |mut stream: &std::net::TcpStream| {
        let (from, to) = random.pair(accounts);
        output.clear();
        resp::command(&mut output, &["EVALSHA", script, "2", &account(from), &account(to), "1"]);
        resp::command(&mut output, &WAIT);
        stream.write_all(&output)
    };
    let mut streams = Vec::new();
    for _ in 0..plan.clients {
        let stream = std::net::TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(CALL_MAX))?;
        send(&stream)?;
        streams.push(stream);
    }
    let (counted_from, mut done) = (Instant::now() + plan.warmup, 0);
    for mut stream in streams.iter().cycle() {
        let mut replies = [0; 16];
        stream.read_exact(&mut replies)?;
        // The script's result, then the copies on the primary and on replicas.
        if !matches!(&replies, b":1\r\n*2\r\n:1\r\n:1\r\n" | b":1\r\n*2\r\n:1\r\n:2\r\n") {
            return Err(io::Error::other(format!("a wrong reply: {}", replies.escape_ascii())));
        }
        let now = Instant::now();
        if now >= counted_from + plan.duration {
            break;
        }
        done += u32::from(now >= counted_from);
        send(stream)?;
    }
    Ok(f64::from(done) / plan.duration.as_secs_f64())
}

/// A client with many calls in flight, which share one `WAITAOF`.
pub struct PipelinedValkeyClient {
    commands: ValkeyCommands,
    expected: Vec<Result<Reply, String>>,
}

impl PipelinedValkeyClient {
    /// Creates a client that sends these commands.
    pub fn new(commands: ValkeyCommands) -> Self {
        PipelinedValkeyClient { commands, expected: Vec::new() }
    }
}

impl StreamClient for PipelinedValkeyClient {
    fn begin(&mut self, _serial: u64) {
        self.expected.push(self.commands.push_command());
    }

    async fn responses(&mut self, outcomes: &mut Vec<Result<(), String>>) -> Result<(), String> {
        let expected = self.expected.drain(..).collect::<Result<_, _>>()?;
        let result = self.commands.exchange(expected).await;
        if result.is_err() {
            self.commands.output.clear();
            self.commands.stream = connected(&self.commands.address).await?;
        }
        result.map(|all| outcomes.extend(all))
    }
}

/// A client that sets a player's score in a sorted set, and reads the new rank.
pub struct ValkeyScores {
    commands: ValkeyCommands,
    players: u64,
    scores: u64,
}

impl ValkeyScores {
    /// Connects to a server. Players and scores are drawn from below these numbers.
    pub async fn connect(
        address: &str,
        players: u64,
        scores: u64,
        random: RandomData,
    ) -> Result<Self, String> {
        let commands =
            ValkeyCommands::connect(address, "", Operation::Put(players), random).await?;
        Ok(ValkeyScores { commands, players, scores })
    }
}

impl Client for ValkeyScores {
    async fn call(&mut self, _serial: u64) -> Result<(), String> {
        let ValkeyCommands { output, random, .. } = &mut self.commands;
        let (player, score) =
            (key(random.below(self.players)), random.below(self.scores).to_string());
        resp::command(output, &["ZADD", "scores", &score, &player]);
        resp::command(output, &["ZRANK", "scores", &player]);
        match &self.commands.replies(2).await?[..] {
            [Reply::Integer(0 | 1), Reply::Integer(0..)] => Ok(()),
            replies => Err(format!("valkey: {replies:?}")),
        }
    }
}
