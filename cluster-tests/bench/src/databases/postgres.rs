//! PostgreSQL: a primary and two standbys, of which one must have synced each commit. `pgbench` makes the load.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use cluster_tests::location::free_port;
use cluster_tests::relay::Relay;
use cluster_tests::wait::holds;
use kvdb::cli::bench::generator::Plan;
use nix::unistd::Uid;

use super::cluster::READY;
use super::wait::wait_for;
use crate::clients::coordination::PAYLOAD;
use crate::clients::{BALANCE, HOT_BALANCE};
use crate::processes::{Process, find_program, require_program};
use crate::settings::KEYS;

/// With `mmap`, a killed server leaves no shared memory behind.
const SETTINGS: [&str; 7] = [
    "listen_addresses=127.0.0.1",
    "unix_socket_directories=",
    "shared_buffers=2GB",
    "max_wal_size=4GB",
    "max_connections=200",
    "dynamic_shared_memory_type=mmap",
    "synchronous_standby_names=ANY 1 (left_standby, right_standby)",
];

/// Rows are locked in the order of their IDs, so that two transfers cannot deadlock.
const SCHEMA: &str = "
create table accounts (id int primary key, balance bigint not null) with (fillfactor = 80);
create function transfer(payer int, payee int, amount bigint) returns int language plpgsql as $$
begin
  perform from accounts where id in (payer, payee) order by id for update;
  update accounts set balance = balance - amount where id = payer and balance >= amount;
  if not found then raise exception 'cannot be moved'; end if;
  update accounts set balance = balance + amount where id = payee;
  return 1;
end $$";

/// A queue with leases and attempts. `take` loops, because other workers may lock all the jobs that its snapshot has.
///
/// The table is nearly empty, so statistics would lead the planner to scan it with all its dead rows. Instead of a vacuum,
/// each round gets a new table.
const QUEUE_SCHEMA: &str = "
drop table if exists jobs cascade;
create table jobs (
  id bigserial primary key, due timestamptz not null default now(), attempt int not null default 0, payload text not null
) with (autovacuum_enabled = false);
create index on jobs (due);
create function take() returns jobs language plpgsql as $$
declare job jobs; moment timestamptz;
begin
  loop
    moment := clock_timestamp();
    update jobs set due = moment + interval '30 s', attempt = attempt + 1
      where id = (select id from jobs where due <= moment order by due limit 1 for update skip locked)
      returning * into job;
    if found then return job; end if;
  end loop;
end $$";

/// Each statement is a transaction. `\gset` fails unless its statement returns exactly one row.
const JOB: &str = r"
insert into jobs (payload) values ('PAYLOAD');
select id, attempt, payload from take() \gset
delete from jobs where id = :id and attempt = 1 returning id \gset
";

/// The three servers.
pub struct PostgresServers {
    programs: PathBuf,
    dir: PathBuf,
    port: String,
    processes: Vec<Process>,
}

impl PostgresServers {
    /// Starts the servers, waits until the standbys follow, and creates the accounts.
    pub fn start(dir: &Path) -> Result<Self, String> {
        Self::start_behind(dir, None)
    }

    /// The same, with standbys that reach the primary through a relay.
    pub fn start_behind(dir: &Path, relay: Option<&Relay>) -> Result<Self, String> {
        let (programs, port) = (programs()?, free_port());
        let replication_port =
            relay.map_or(port, |relay| relay.address(1, port).port()).to_string();
        let mut own = PostgresServers {
            programs,
            dir: dir.into(),
            port: port.to_string(),
            processes: Vec::new(),
        };
        own.run("initdb", &["--auth=trust", "--username=bench", "--no-sync", "primary"])?;
        own.serve("primary", &own.port.clone())?;
        wait_for("PostgreSQL", READY, || own.query("select 1").map(drop))?;
        for name in ["left_standby", "right_standby"] {
            own.run(
                "pg_basebackup",
                &[
                    "--write-recovery-conf",
                    "--checkpoint=fast",
                    "-p",
                    &replication_port,
                    "-D",
                    name,
                ],
            )?;
            own.serve(name, &free_port().to_string())?;
        }
        wait_for("its standbys", READY, || {
            let count =
                own.query("select count(*) from pg_stat_replication where sync_state = 'quorum'")?;
            holds(count == "2", || format!("{count} follow"))
        })?;
        own.query(SCHEMA)?;
        own.query(&format!("insert into accounts select generate_series(1, {KEYS}), {BALANCE}"))?;
        own.query(&format!("insert into accounts values (0, {HOT_BALANCE})"))?;
        own.query("vacuum analyze accounts")?;
        Ok(own)
    }

    /// Returns the URL of the primary's database.
    pub fn url(&self) -> String {
        format!("postgresql://bench@127.0.0.1:{}/postgres", self.port)
    }

    /// Runs transfers, and returns their number per second.
    pub fn transfers(&self, plan: &Plan) -> Result<f64, String> {
        let script = format!(
            "\\set a random(1, {KEYS})\n\\set b 1 + (:a + random(0, {KEYS} - 2)) % {KEYS}\nselect transfer(:a, :b, 1);\n"
        );
        self.rate(plan, &script)
    }

    /// The same from the hot account.
    pub fn hot_transfers(&self, plan: &Plan) -> Result<f64, String> {
        self.rate(plan, &format!("\\set b random(1, {KEYS})\nselect transfer(0, :b, 1);\n"))
    }

    /// Passes jobs through a new queue, checks that none is left, and returns their number per second.
    pub fn jobs(&self, plan: &Plan) -> Result<f64, String> {
        self.query(QUEUE_SCHEMA)?;
        let rate = self.rate(plan, &JOB.replace("PAYLOAD", PAYLOAD))?;
        let left = self.query("select count(*) from jobs")?;
        holds(left == "0", || format!("PostgreSQL has {left} unfinished jobs"))?;
        Ok(rate)
    }

    /// Returns the runs of a script per second, with prepared statements. `pgbench` counts whole seconds.
    ///
    /// The warm-up is part of the same run, because a new connection has no cached plans or catalog entries.
    fn rate(&self, plan: &Plan, script: &str) -> Result<f64, String> {
        fs::write(self.dir.join("load.sql"), script).map_err(|error| error.to_string())?;
        let [warmup, counted] =
            [plan.warmup, plan.duration].map(|time| time.as_secs().max(1) as usize);
        // The run may end before it has reported its last second.
        let (clients, seconds) = (plan.clients.to_string(), (warmup + counted + 1).to_string());
        let args =
            ["-n", "-Mprepared", "--progress=1", "-f", "load.sql", "-c", &clients, "-T", &seconds];
        let progress = text(&self.output("pgbench", &args)?.stderr);
        mean_rate(&progress, warmup, counted).ok_or(format!("pgbench: {progress}"))
    }

    /// Checks that transfers have moved money, and have neither created nor lost any.
    pub fn check_sum(&self) -> Result<(), String> {
        let found = self.query(&format!(
            "select sum(balance), bool_or(balance not in ({BALANCE}, {HOT_BALANCE})) from accounts"
        ))?;
        holds(found == format!("{}|t", KEYS * BALANCE + HOT_BALANCE), || {
            format!("PostgreSQL's accounts: {found}")
        })
    }

    fn query(&self, sql: &str) -> Result<String, String> {
        self.run("psql", &["--no-psqlrc", "--tuples-only", "--no-align", "--command", sql])
    }

    /// The server refuses to run as root. In a user namespace it has another ID, and can still reach its directory.
    fn program(&self, name: &str) -> Result<(PathBuf, Vec<String>), String> {
        let path = self.programs.join(name);
        if !Uid::effective().is_root() {
            return Ok((path, Vec::new()));
        }
        let args = ["--map-user=65534", "--map-group=65534", &path.display().to_string()];
        Ok((require_program("unshare")?, args.map(str::to_owned).into()))
    }

    fn serve(&mut self, name: &str, port: &str) -> Result<(), String> {
        let (program, mut args) = self.program("postgres")?;
        let data = self.dir.join(name).display().to_string();
        args.extend(
            ["-D", &data, "-p", port, &format!("--cluster_name={name}")].map(str::to_owned),
        );
        args.extend(SETTINGS.map(|setting| format!("--{setting}")));
        self.processes.push(Process::start(&program, args, self.dir.join(format!("{name}.log")))?);
        Ok(())
    }

    fn run(&self, name: &str, args: &[&str]) -> Result<String, String> {
        Ok(text(&self.output(name, args)?.stdout))
    }

    fn output(&self, name: &str, args: &[&str]) -> Result<Output, String> {
        let (program, first) = self.program(name)?;
        let server = [
            ("PGHOST", "127.0.0.1"),
            ("PGPORT", &self.port),
            ("PGUSER", "bench"),
            ("PGDATABASE", "postgres"),
        ];
        let mut command = Command::new(program);
        command.args(first).args(args).current_dir(&self.dir).env_clear().envs(server);
        let output = command.output().map_err(|error| format!("{name}: {error}"))?;
        holds(output.status.success(), || format!("{name}: {}", text(&output.stderr)))?;
        Ok(output)
    }
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim().to_owned()
}

/// Averages the rates that `pgbench` has printed for each second, without those of the warm-up.
fn mean_rate(progress: &str, warmup: usize, counted: usize) -> Option<f64> {
    let rate = |line: &str| line.split_once(" s, ")?.1.split_once(" tps")?.0.parse::<f64>().ok();
    let rates: Vec<f64> = progress.lines().filter_map(rate).collect();
    Some(rates.get(warmup..warmup + counted)?.iter().sum::<f64>() / counted as f64)
}

/// Returns the directory of the programs. `make setup ARGS=bench` links the newest `initdb` as `postgresql`. Debian keeps its own out of
/// the `PATH`.
pub fn programs() -> Result<PathBuf, String> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let debian =
        versions.map(|version| version.path().join("bin/initdb")).filter(|path| path.is_file());
    let initdb = find_program("postgresql")
        .or_else(|| find_program("initdb"))
        .or(debian.max())
        .map_or_else(|| require_program("initdb"), Ok)?;
    // A link in the `PATH` need not have the other programs beside it.
    let initdb = initdb.canonicalize().map_err(|error| format!("{}: {error}", initdb.display()))?;
    Ok(initdb.with_file_name(""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rate_leaves_out_the_warm_up_and_needs_every_counted_second() {
        let line = |(second, rate)| format!("progress: {second}.0 s, {rate}.0 tps, lat 7.1 ms\n");
        let progress: String = [(1, 10), (2, 300), (3, 500), (4, 20)].map(line).concat();
        assert_eq!([2, 4].map(|counted| mean_rate(&progress, 1, counted)), [Some(400.0), None]);
    }
}
