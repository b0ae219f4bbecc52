//! An operator interrupts every command until it completes, and makes mistakes in between.
//!
//! The bucket never has two owners, loses no write, and serves again after each task. `SEED` is the first seed, and
//! `KVDB_TEST_SIZE` the number of seeds. Each seed does all tasks, in an order of its own.

use std::sync::Arc;

use cluster_tests::location::free_port;
use fastrand::Rng;

use super::gate::Gate;
use super::*;

/// Maximum distance, in messages, between the points at which two runs of a command are interrupted.
const STRIDE_MAX: u32 = 7;

#[derive(Clone, Copy, Debug)]
enum Task {
    Move,
    MoveAndForget,
    Abort,
    LoseTarget,
    FillTarget,
    ReuseName,
    RestoreInPlace,
    RestoreCopy,
    Import,
}

struct Operator<'s> {
    scenario: &'s Scenario,
    random: Rng,
    gate: Arc<Gate>,
    /// The cluster that has the bucket when a task begins.
    home: Side,
    other: Side,
    /// This server is not a node.
    web_server: Receiver,
    /// Nothing listens at this URL.
    silent: String,
    /// The value of the key `n`; `None` while a restore may replace it.
    count: Option<u64>,
}

impl<'s> Operator<'s> {
    async fn start(scenario: &'s Scenario, seed: u64) -> Self {
        let ((mut home, mut other), gate) = (tls_pair(scenario).await, Arc::<Gate>::default());
        gate.put_before(&mut home).await;
        gate.put_before(&mut other).await;
        // A copy of this size takes more than one step.
        home.fill(5).await;
        home.ok("set shop n 0");
        let web_server = Receiver::start("127.0.0.1", |_| Some(404)).await;
        let (random, silent) = (Rng::with_seed(seed), format!("https://127.0.0.1:{}", free_port()));
        Operator { scenario, random, gate, home, other, web_server, silent, count: Some(0) }
    }

    async fn perform(&mut self, task: Task) {
        match task {
            Task::Move => {
                self.move_with("--forward", None).await;
                self.home.call("GET /shop/n").expect(200).await;
                self.move_with("--no-forward", None).await;
                self.home.call("GET /shop/n").expect(421).await;
            }
            Task::MoveAndForget => {
                self.begin_move().await;
                self.move_with("", None).await;
                self.move_with("--finish", None).await;
                self.persist("bucket move shop --forget --yes", Some("no such bucket")).await;
                assert_eq!(self.home.state().await, "");
            }
            Task::Abort => {
                self.begin_move().await;
                self.move_with("--abort", Some("move the bucket back")).await;
            }
            Task::LoseTarget => self.lose_target().await,
            Task::FillTarget => {
                self.begin_move().await;
                self.other.fill_disk().await;
                for (option, why) in [("", "space"), ("--abort", "move the bucket back")] {
                    let output = finished(self.home.spawn(&move_to(&self.other, option))).await;
                    assert!(output.success || output.stderr.contains(why), "{output:?}");
                }
                self.other.restart_with("--disk-reserve-bytes", 128 << 20).await;
            }
            Task::ReuseName => self.reuse_name().await,
            Task::RestoreInPlace => {
                let restore = in_place(&self.home.back_up(self.scenario, "in-place"));
                let saved = self.count.take();
                self.home.ok("set shop n damaged");
                self.persist(&restore, None).await;
                self.count = saved;
            }
            Task::RestoreCopy => {
                self.copy(&format!("{} --as copy", self.home.back_up(self.scenario, "copy"))).await;
            }
            Task::Import => {
                let file = self.scenario.dir().join("export");
                std::fs::write(&file, self.home.ok("bucket export shop").stdout).unwrap();
                self.copy(&format!("bucket import copy {}", file.display())).await;
            }
        }
    }

    /// Checks that at most one cluster serves the bucket, and that it has every write. Returns the states of both.
    async fn check(&mut self) -> [String; 2] {
        let states = [self.home.state().await, self.other.state().await];
        assert_ne!(states, ["serving"; 2], "the bucket has two owners");
        let owner = states.iter().position(|state| state == "serving");
        if let (Some(owner), Some(count)) = (owner, &mut self.count) {
            *count += 1;
            let call = [&self.home, &self.other][owner].call("PATCH /shop/n").body("+1");
            assert_eq!(call.must(TIMEOUT).await.text(), count.to_string());
        }
        states
    }

    /// Interrupts a command at ever later points, until it ends by itself. It may fail only with the message `too_late`.
    async fn persist(&mut self, line: &str, too_late: Option<&str>) -> CliOutput {
        let mut message = 0;
        loop {
            let before = self.check().await;
            message += self.random.u32(1..=STRIDE_MAX);
            let with = if self.random.u8(..3) == 0 { Signal::SIGINT } else { Signal::SIGKILL };
            self.scenario.say(&format!("{with} at message {message}: {line}"));
            if let Some(output) = self.gate.interrupt(&self.home, line, message, with).await {
                let is_late = too_late.is_some_and(|text| output.stderr.contains(text));
                assert!(output.success || is_late, "{output:?}");
                return output;
            }
            self.make_mistake(line).await;
            // A resumed command needs fewer messages, and would pass the next phase uninterrupted.
            if self.check().await != before {
                message /= 2;
            }
        }
    }

    /// Runs a command with a wrong URL, key or CA, which must be rejected with a message and change nothing.
    async fn make_mistake(&mut self, line: &str) {
        let Operator { home, other, web_server, silent, random, .. } = self;
        let mut lines =
            vec![format!("{line} --url {}", web_server.url), format!("{line} --ca {}", other.ca())];
        if line.contains("--yes") {
            lines.push(format!("{line} --admin-key wrong"));
        }
        if line.contains("--to") {
            let forced = random.choice(["--abort --force", "--finish --force"]).unwrap();
            let forced = move_to(other, forced);
            lines.push(forced.replace(&other.urls(), silent));
            for line in [line, &forced] {
                lines.extend([
                    line.replace(&other.urls(), &web_server.url),
                    line.replace(&other.urls(), &home.urls()),
                    format!("{line} --to-admin-key wrong"),
                    format!("{line} --ca {}", home.ca()),
                ]);
            }
        }
        let (line, before) = (random.choice(lines).unwrap(), self.check().await);
        self.scenario.say(&format!("a mistake in {before:?}: {line}"));
        let output = finished(self.home.spawn(&line)).await;
        assert!(!output.success && output.stderr.starts_with("kvdb: "), "{output:?}");
        assert_eq!(self.check().await, before, "{output:?}");
    }

    async fn move_with(&mut self, options: &str, too_late: Option<&str>) {
        self.persist(&move_to(&self.other, options), too_late).await;
    }

    /// Leaves a move in the copy, in the cutover, or with the target open.
    async fn begin_move(&mut self) {
        let goals = [["serving", "incoming"], ["closed", "incoming"], ["closed", "serving"]];
        let (goal, line) = (self.random.choice(goals).unwrap(), move_to(&self.other, ""));
        let mut message = 0;
        loop {
            let before = self.check().await;
            message += 2;
            let output = self.gate.interrupt(&self.home, &line, message, Signal::SIGKILL).await;
            assert!(output.as_ref().is_none_or(|output| output.success), "{output:?}");
            let after = self.check().await;
            if after == goal || after[1] == "serving" {
                return self.scenario.say(&format!("the move has stopped in {after:?}"));
            }
            if after != before {
                message = 0;
            }
        }
    }

    async fn lose_target(&mut self) {
        self.home.ok(&move_to(&self.other, ""));
        self.other.cluster.wipe(1);
        self.other.cluster.restart(1);
        self.other.cluster.ready().await;
        self.move_with("--abort --force", Some("no closed copy")).await;
    }

    /// Gives the name to another owner at the other cluster, whose bucket neither a move nor a copy may replace.
    async fn reuse_name(&self) {
        let Operator { home, other, scenario, .. } = self;
        if other.state().await == "moved" {
            other.ok(&move_to(home, "--finish"));
        }
        if other.state().await == "away" {
            other.ok("bucket move shop --forget --yes");
        }
        other.create_shop();
        other.ok("set shop n theirs");
        for option in ["", "--abort", "--finish"] {
            home.fails(&move_to(other, option), "another bucket");
        }
        other.fails(&home.back_up(scenario, "reused"), "exists");
        assert_eq!(other.ok("list shop --values").stdout, "n=theirs\n");
        other.ok("bucket delete shop --yes");
    }

    async fn copy(&mut self, line: &str) {
        let list = |bucket| format!("GET /{bucket}/?values=true&format=jsonl");
        let expected = self.home.call(&list("shop")).expect(200).await;
        let output = self.persist(line, None).await;
        let key = generated_key(&output);
        let copied = self.home.anonymous(&list("copy")).bearer(key).expect(200).await;
        assert!(copied.body == expected.body, "{copied}");
        self.home.ok(&format!("bucket delete copy --yes --key={key}"));
    }
}

mod nightly {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn each_step_is_right_or_rejected() {
        use Task::*;
        for seed in setting("SEED")..setting("SEED") + setting("KVDB_TEST_SIZE") {
            let scenario = Scenario::begin("mistakes");
            let mut operator = Operator::start(&scenario, seed).await;
            let mut tasks = [
                Move,
                MoveAndForget,
                Abort,
                LoseTarget,
                FillTarget,
                ReuseName,
                RestoreInPlace,
                RestoreCopy,
                Import,
            ];
            operator.random.shuffle(&mut tasks);
            for task in tasks {
                scenario.phase(&format!("SEED={seed}: {task:?}"));
                operator.perform(task).await;
                if operator.other.state().await == "serving" {
                    std::mem::swap(&mut operator.home, &mut operator.other);
                }
                let states = operator.check().await;
                let is_settled =
                    states[0] == "serving" && ["", "moved", "away"].contains(&&*states[1]);
                assert!(is_settled, "{states:?}");
            }
            operator.home.ok("bucket delete shop --yes");
        }
    }
}
