//! Steps that strike the cluster, and the procedures that recover it.

use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::record::{Checked, Invariant};
use super::world::{BUCKET, SECRET_KEY, TIMEOUT, World, read_state};
use crate::cluster::Cluster;
use crate::launch::{CLUSTER_SECRET, Launch};
use crate::location::Location;
use crate::wait::{self, holds};

/// Time within which the readiness probe must notice that nothing commits.
const NOTICED: Duration = Duration::from_secs(10);

/// The reason why a follower counts for no quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trouble {
    Paused,
    /// It responds, but has lost entries.
    OldCopy,
    Killed,
}

impl World {
    async fn ready(&mut self) -> Checked {
        self.cluster.try_ready(TIMEOUT).await.map_err(|why| Invariant::Recovers.broken(why))
    }

    pub(super) async fn kill_leader(&mut self) -> Checked {
        let leader = self.cluster.leader().await;
        self.cluster.kill(leader);
        self.cluster.restart(leader);
        self.ready().await?;
        self.write(2).await
    }

    /// Restarts nodes, and copies their directories meanwhile.
    async fn copy_data(&mut self, ids: &[u64]) -> Checked<Vec<(u64, String)>> {
        self.cluster.kill_all(ids);
        let copies: Vec<_> = ids.iter().map(|id| (*id, self.new_path())).collect();
        for (id, copy) in &copies {
            assert!(
                self.run(Command::new("cp").arg("-a").arg(self.cluster.data(*id)).arg(copy))
                    .success
            );
        }
        ids.iter().for_each(|id| self.cluster.restart(*id));
        self.ready().await.map(|()| copies)
    }

    /// Restarts nodes on these copies.
    fn put_back(&mut self, copies: &[(u64, String)]) {
        copies.iter().for_each(|(id, _)| self.cluster.wipe(*id));
        for (id, copy) in copies {
            fs::rename(copy, self.cluster.data(*id)).expect("the copy can be moved");
            self.cluster.restart(*id);
        }
    }

    /// Moves leadership until the term is at least this, and returns it.
    async fn raise_term(&mut self, least: u64) -> u64 {
        let begun = Instant::now();
        loop {
            let leader = self.cluster.leader().await;
            let term = self.cluster.status(leader).await.term;
            if term >= least || begun.elapsed() > NOTICED {
                return term;
            }
            let next = self.cluster.others(leader).pop().unwrap_or(leader).to_string();
            self.run(self.cluster.command(leader).args(["cluster", "transfer", &next]));
        }
    }

    pub(super) async fn roll_back(&mut self) -> Checked {
        let (copied, copies) = (self.record.tip, self.copy_data(&self.cluster.ids()).await?);
        // Both branches get the same term, so that only the contents of their entries differ.
        let term = self.raise_term(0).await + 4;
        self.raise_term(term).await;
        self.write(6).await?;
        self.back_up(&[]).await?;
        self.put_back(&copies);
        self.record.fork(copied);
        self.record.forget_revisions_after(copied);
        self.ready().await?;
        self.raise_term(term).await;
        // The new log ends before, at or after the end of the abandoned one.
        let writes = self.random.usize(..3) * 5 + 1;
        self.write(writes).await?;
        self.back_up(&[]).await
    }

    pub(super) async fn old_follower(&mut self) -> Checked {
        let leader = self.cluster.leader().await;
        let [old, other] = self.cluster.others(leader)[..] else {
            return Err(Invariant::Recovers.broken("not three nodes"));
        };
        let copies = self.copy_data(&[old]).await?;
        self.write(3).await?;
        // After an election, the next steps would kill the leader, and so test nothing.
        if self.cluster.leader().await != leader {
            let transfer = ["cluster", "transfer", &leader.to_string()];
            let moved = self.run(self.cluster.command(leader).args(transfer));
            Invariant::Recovers.check(moved.success, || moved.stderr)?;
        }
        self.cluster.agree().await;
        self.put_back(&copies);
        // While both followers are down, even a probe that ignores commits fails, which would pass the check below.
        let started = wait::try_until(TIMEOUT, async || self.cluster.try_status(old).await);
        started.await.map_err(|why| Invariant::Recovers.broken(why))?;
        self.cluster.kill(other);
        let write = self
            .cluster
            .http
            .put(self.cluster.at(leader, "/probe/k"), "v")
            .timeout(Duration::from_millis(500));
        let probe = self.cluster.http.get(self.cluster.at(leader, "/readyz?writes"));
        let agree = wait::try_until(NOTICED, async || {
            let commits = write.clone().send().await.is_ok_and(|reply| reply.status == 200);
            let is_ready = probe.clone().send().await.is_ok_and(|reply| reply.status == 200);
            holds(commits || !is_ready, || "writes time out, and /readyz?writes is 200".to_owned())
        });
        agree.await.map_err(|why| Invariant::TrueReadiness.broken(why))?;
        self.cluster.restart(other);
        self.replace(old).await
    }

    /// The manual's remedy for a node that has lost entries.
    async fn replace(&mut self, old: u64) -> Checked {
        self.cluster.destroy(old);
        self.ready().await?;
        self.change_member("remove", old).await?;
        self.grow().await
    }

    pub(super) async fn can_stop(&mut self) -> Checked {
        let weak = self.cluster.followers().await.pop().expect("there are followers");
        let trouble = self
            .random
            .choice([Trouble::Paused, Trouble::OldCopy, Trouble::Killed])
            .expect("there is one");
        self.note(&format!("node {weak}: {trouble:?}"));
        let copies =
            if trouble == Trouble::OldCopy { self.copy_data(&[weak]).await? } else { Vec::new() };
        self.write(2).await?;
        self.cluster.agree().await;
        match trouble {
            Trouble::Paused => self.cluster.pause(weak),
            Trouble::OldCopy => self.put_back(&copies),
            Trouble::Killed => self.cluster.kill(weak),
        }
        // At once, before the trouble shows in any status.
        let (asked, victim) = match self.cluster.others(weak)[..] {
            [one, other] => (one, if self.random.bool() { one } else { other }),
            _ => return Err(Invariant::Recovers.broken("not three nodes")),
        };
        self.stop_if_allowed(asked, victim, Some(weak)).await?;
        match trouble {
            Trouble::Paused => self.cluster.resume(weak),
            Trouble::OldCopy => self.replace(weak).await?,
            Trouble::Killed => self.cluster.restart(weak),
        }
        self.ready().await?;
        let (asked, victim, begun) = (self.any_node(), self.any_node(), Instant::now());
        while !self.stop_if_allowed(asked, victim, None).await? {
            Invariant::Recovers
                .check(begun.elapsed() < TIMEOUT, || "no node may ever stop".to_owned())?;
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        self.ready().await
    }

    /// If `can-stop` succeeds, kills the node, checks that writes continue, and restarts it.
    async fn stop_if_allowed(
        &mut self,
        asked: u64,
        victim: u64,
        weak: Option<u64>,
    ) -> Checked<bool> {
        if !self
            .run(self.cluster.command(asked).args(["cluster", "can-stop", &victim.to_string()]))
            .success
        {
            return Ok(false);
        }
        self.cluster.kill(victim);
        let rest = self
            .cluster
            .others(victim)
            .into_iter()
            .find(|id| Some(*id) != weak)
            .expect("a node remains");
        let write = self
            .cluster
            .http
            .put(self.cluster.at(rest, "/probe/k"), "v")
            .timeout(Duration::from_secs(1));
        let written = wait::try_until(NOTICED, async || {
            let reply = write.clone().send().await.map_err(|failure| failure.reason)?;
            holds(reply.status == 200, || reply.to_string())
        });
        let stopped = |why| {
            Invariant::TrueReadiness.broken(format!("node {victim} could stop, and then: {why}"))
        };
        written.await.map_err(stopped)?;
        self.cluster.restart(victim);
        Ok(true)
    }

    /// Repeats `kvdb cluster promote` or `remove` until it is done.
    async fn change_member(&mut self, verb: &str, id: u64) -> Checked {
        let node = self.cluster.others(id).into_iter().next().expect("there is another node");
        let done = wait::try_until(TIMEOUT, async || {
            let output =
                self.run(self.cluster.command(node).args(["cluster", verb, &id.to_string()]));
            let is_gone = verb == "remove" && output.stderr.contains("no such member");
            holds(output.success || is_gone, || output.stderr)
        });
        done.await.map_err(|why| Invariant::Repeatable.broken(format!("{verb} {id}: {why}")))
    }

    async fn add_learner(&mut self) -> Checked<u64> {
        let id = self.serial();
        self.cluster.add_node(id, CLUSTER_SECRET);
        self.ready().await.map(|()| id)
    }

    /// Adds voters until there are three.
    async fn grow(&mut self) -> Checked {
        while self.cluster.ids().len() < 3 {
            let id = self.add_learner().await?;
            self.change_member("promote", id).await?;
        }
        Ok(())
    }

    /// Continues the record on a new cluster of one node, which must have the state after this write.
    async fn continue_from(&mut self, expected: u64) -> Checked {
        self.ready().await?;
        let node = self.any_node();
        let found = self
            .record
            .identify(&read_state(&self.cluster, node, BUCKET, Some(SECRET_KEY)).await)?;
        Invariant::ExactRestore
            .check(found == expected, || format!("it has write {found}, not {expected}"))?;
        self.record.fork(found);
        let id = format!("due-{}", self.serial());
        super::jobs::resume(&self.cluster, &self.pending_jobs, &id).await?;
        self.write(3).await
    }

    /// Grows the new cluster, and backs it up into the same store.
    async fn carry_on(&mut self) -> Checked {
        let node = self.any_node();
        self.cluster_id = self.cluster.status(node).await.cluster_id;
        self.grow().await?;
        self.back_up(&[]).await
    }

    pub(super) async fn force_new_cluster(&mut self) -> Checked {
        let survivor = self.cluster.followers().await.pop().expect("there are followers");
        self.cluster.agree().await;
        self.cluster.stop(survivor).await;
        let received = self.record.tip;
        self.write(3).await?;
        if self.is_continuous {
            let output = self.run_backup("create", &[]);
            Invariant::Recovers.check(output.success, || output.stderr)?;
        }
        self.cluster.others(survivor).into_iter().for_each(|id| self.cluster.destroy(id));
        self.cluster.process(survivor).set_switch("--force-new-cluster", true);
        if self.is_continuous {
            self.cluster.restart(survivor);
            let process = self.cluster.process(survivor);
            let refused = wait::try_until(NOTICED, async || {
                holds(
                    !process.is_running() && process.log_tail().contains("the backup is newer"),
                    || process.log_tail(),
                )
            });
            refused.await.map_err(|log| {
                Invariant::TrueClaims.broken(format!("the backup was ignored: {log}"))
            })?;
            self.cluster.process(survivor).set_switch("--ignore-backup", true);
        }
        // The first attempt is killed at any point.
        self.cluster.restart(survivor);
        tokio::time::sleep(Duration::from_millis(self.random.u64(..150))).await;
        self.cluster.kill(survivor);
        self.cluster.restart(survivor);
        self.cluster.process(survivor).set_switch("--force-new-cluster", false);
        self.cluster.process(survivor).set_switch("--ignore-backup", false);
        self.continue_from(received).await?;
        self.carry_on().await
    }

    pub(super) async fn restore_twice(&mut self) -> Checked {
        self.back_up(&[]).await?;
        let backed_up = self.record.tip;
        for _ in 0..2 {
            self.cluster.kill_all(&self.cluster.ids());
            let data = self.new_path();
            let restored = self.run(&mut self.restore_command(&self.store, &["--data", &data]));
            Invariant::TrueClaims.check(restored.success, || restored.stderr)?;
            self.restores += 1;
            let launch = Launch { nodes: 1, ..self.launch.clone() };
            self.cluster = Cluster::launch_at(
                &launch,
                self.new_path().into(),
                vec![Location::on_loopback(1, data.into())],
            );
            self.continue_from(backed_up).await?;
        }
        self.carry_on().await
    }

    pub(super) async fn cut_membership(&mut self) -> Checked {
        let id = self.add_learner().await?;
        let (leader, begun) = (self.cluster.leader().await, Instant::now());
        let mut promote = self.cluster.command(leader);
        promote
            .args(["cluster", "promote", &id.to_string()])
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let mut promote = promote.spawn().expect("the binary can be run");
        // It shows as a voter from the first of the two entries on.
        while !self.cluster.status(leader).await.ids("voter").contains(&id)
            && begun.elapsed() < NOTICED
        {}
        self.cluster.kill(leader);
        let _ = (promote.kill(), promote.wait());
        self.cluster.restart(leader);
        self.ready().await?;
        self.change_member("promote", id).await?;
        self.write(2).await?;
        self.change_member("remove", id).await?;
        self.cluster.destroy(id);
        self.ready().await
    }
}
