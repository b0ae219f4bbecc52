//! Steps of the clock by more than a week, and all that depends on the time. `node::clock_step` has the rule, and the table of all
//! events.

use cluster_tests::lab::{Isolation, Lab};

use super::*;

const DAY_NANOS: i64 = 86_400 * 1_000_000_000;
const FOLLOWED: &str = "the wall clock has stepped, and is followed";
const DOUBTED: &str = "has stepped by more than a week";
const DOUBTED_FORWARDS: &str = "may expire as soon as it follows";

/// Each event ends with the right time on all wall clocks.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Event {
    /// The machines sleep for ten days.
    Suspension,
    /// The machines start 400 days ahead.
    BootAhead,
    /// Most machines start five years behind.
    BootBehind,
    /// Just after a restart, the clocks are five years ahead for a moment.
    ShortWrongStep,
    /// The same after a restart with the clocks a minute behind.
    WrongStepFromBehind,
    /// Just after a restart, the clocks are a month behind, and then a year ahead.
    WrongStepsBothWays,
    /// A day after the last write and just after a restart, the clocks are a month behind for a moment.
    ShortStepBack,
    /// The virtual machines pause for ten days, which no boot clock notices.
    Pause,
}

/// A key, a token and a lock with the same TTL.
struct Expiring {
    name: &'static str,
    token: String,
}

impl Site {
    async fn create_buckets(&mut self) {
        self.cluster.ready().await;
        self.cluster.create_bucket(1, "shop", "").await;
        self.ok("bucket create --id vault --private --secret-key s");
        self.ok("set vault k 1 --key s");
    }

    async fn create_expiring(&self, name: &'static str, ttl: u64) -> Expiring {
        let (http, at) = (&self.cluster.http, |path: String| self.cluster.at(1, &path));
        http.put(at(format!("/shop/{name}?ttl={ttl}")), "1").must(TIMEOUT).await;
        let lock = format!("/-/buckets/shop/locks/{name}/acquire?ttl={ttl}");
        http.post(at(lock), "held").must(TIMEOUT).await;
        let form = format!("name={name}&permissions=read&ttl={ttl}");
        let call = http.post(at("/-/buckets/vault/tokens".to_owned()), form).bearer("s");
        let reply = call.header("content-type", "application/x-www-form-urlencoded").must(TIMEOUT);
        let token = reply.await.text().trim().trim_start_matches("access_token=").to_owned();
        Expiring { name, token }
    }

    /// Waits until the key, the token and the lock are all alive, or all expired.
    async fn until_alive(&self, Expiring { name, token }: &Expiring, is_alive: bool) {
        let get = |path: &str| self.cluster.http.get(self.cluster.at(1, path));
        wait::until(&format!("`{name}` to be alive: {is_alive}"), TIMEOUT, async || {
            let key = get(&format!("/shop/{name}")).send().await;
            let token = get("/vault/k").bearer(token).send().await;
            let lock = get(&format!("/-/buckets/shop/locks/{name}")).send().await;
            let [key, token, lock] = [key, token, lock].map(|own| own.map_err(|own| own.reason));
            let found = (key?.status, token?.status, lock?.text().contains("held"));
            let expected = if is_alive { (200, 200, true) } else { (404, 401, false) };
            holds(found == expected, || format!("key, token and lock: {found:?}"))
        })
        .await;
    }

    /// The first requests after a suspension come before any node has compared its clocks.
    async fn check_waking(&self, earlier: &Expiring) {
        self.cluster
            .http
            .get(self.cluster.at(1, "/vault/k"))
            .bearer(&earlier.token)
            .expect(401)
            .await;
        let waking = self.create_expiring("waking", 3600).await;
        self.until_alive(&self.create_expiring("short", 2).await, false).await;
        self.until_alive(&waking, true).await;
    }

    pub(super) async fn restart_all(&mut self, while_stopped: impl FnOnce()) {
        for id in self.cluster.ids() {
            self.cluster.stop(id).await;
        }
        while_stopped();
        self.cluster.ids().into_iter().for_each(|id| self.cluster.restart(id));
        self.cluster.ready().await;
    }

    async fn until_all_log(&self, ids: &[u64], text: &str) {
        for id in ids {
            self.cluster.until_logged(*id, text).await;
        }
    }
}

async fn check(event: Event, nodes: u64) {
    let scenario = Scenario::begin("clock-steps");
    scenario.phase(&format!("{event:?}"));
    let mut lab = Lab::new(Isolation::Plain("loopback".to_owned()), scenario.dir()).unwrap();
    let all = Vec::from_iter(1..=nodes);
    let places = all.iter().map(|id| lab.place(*id).unwrap()).collect();
    let offset = |id: &u64| lab.clock().unwrap().offset(*id).unwrap();
    let set_days = |ids: &[u64], days: i64| {
        ids.iter().for_each(|id| offset(id).set(days * DAY_NANOS).unwrap());
    };
    let days_before = match event {
        Event::Suspension | Event::Pause => 10,
        Event::ShortStepBack => 1,
        _ => 0,
    };
    set_days(&all, -days_before);
    let cluster = Cluster::launch_at(&Launch::of(nodes), scenario.dir().join("logs"), places);
    let mut site = Site { cluster, scenario, bucket_key: None };
    site.create_buckets().await;
    // A node that starts ahead would delete these at once, as in every release.
    let earlier = match event {
        Event::BootAhead => None,
        _ => Some(site.create_expiring("hour", 3600).await),
    };
    site.ok("backup create store");

    match event {
        Event::Suspension => {
            all.iter().for_each(|id| offset(id).set_suspended(10 * DAY_NANOS).unwrap());
            site.check_waking(earlier.as_ref().unwrap()).await;
        }
        Event::BootAhead | Event::BootBehind => {
            let (wrong, days) = match event {
                Event::BootAhead => (&all[..], 400),
                _ => (&all[..all.len().div_ceil(2)], -5 * 365),
            };
            site.restart_all(|| set_days(wrong, days)).await;
            set_days(wrong, 0);
            site.until_all_log(wrong, FOLLOWED).await;
        }
        Event::ShortWrongStep | Event::WrongStepFromBehind | Event::WrongStepsBothWays => {
            let behind = i64::from(event == Event::WrongStepFromBehind) * DAY_NANOS / 24 / 60;
            site.restart_all(|| all.iter().for_each(|id| offset(id).set(-behind).unwrap())).await;
            if event == Event::WrongStepsBothWays {
                set_days(&all, -30);
                site.until_all_log(&all, DOUBTED).await;
            }
            set_days(&all, 5 * 365);
            site.until_all_log(&all, DOUBTED_FORWARDS).await;
            site.until_alive(earlier.as_ref().unwrap(), true).await;
            set_days(&all, 0);
            if behind > 0 {
                site.until_all_log(&all, FOLLOWED).await;
            }
        }
        Event::ShortStepBack => {
            site.restart_all(|| set_days(&all, 0)).await;
            set_days(&all, -30);
            site.until_all_log(&all, DOUBTED).await;
            let meanwhile = site.create_expiring("meanwhile", 3600).await;
            set_days(&all, 0);
            site.restart_all(|| ()).await;
            site.until_alive(&meanwhile, true).await;
        }
        Event::Pause => {
            set_days(&all, 0);
            site.until_all_log(&all, DOUBTED_FORWARDS).await;
        }
    }

    check_afterwards(site, event, earlier).await;
}

/// Checks what was written before the event, and what is written now.
async fn check_afterwards(mut site: Site, event: Event, earlier: Option<Expiring>) {
    if let Some(earlier) = &earlier {
        site.until_alive(earlier, !matches!(event, Event::Suspension | Event::ShortStepBack)).await;
    }
    let day = site.create_expiring("day", 86_400).await;
    site.until_alive(&site.create_expiring("second", 1).await, false).await;
    site.ok("set shop apples good");
    let before = CliOutput::of(Command::new("date").args(["-u", "+%FT%T.%NZ"])).stdout;
    // The next write must not share the millisecond.
    tokio::time::sleep(Duration::from_millis(20)).await;
    site.ok("set shop apples accident");
    site.restart_all(|| ()).await;
    site.until_alive(&day, event != Event::Pause).await;
    site.ok("set shop pears 1");
    site.ok("backup create store");
    let options = format!("store --at {}", before.trim());
    if event == Event::Pause {
        site.fails(&format!("restore --data copy --from {options}"), "have the old time");
        assert_eq!(site.restored("store"), "accident");
    } else {
        assert_eq!(site.restored(&options), "good");
    }
}

async fn check_all(nodes: u64) {
    use Event::*;
    let wrong_steps = [ShortWrongStep, WrongStepFromBehind, WrongStepsBothWays, ShortStepBack];
    for event in [Suspension, BootAhead, BootBehind, Pause].into_iter().chain(wrong_steps) {
        check(event, nodes).await;
    }
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn one_node_follows_the_steps_that_are_evidently_right() {
        check_all(1).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn three_nodes_follow_the_steps_that_are_evidently_right() {
        check_all(3).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_wrong_step_that_was_corrected_hinders_no_later_restore() {
        let scenario = Scenario::begin("corrected-step");
        let mut lab = Lab::new(Isolation::Plain("loopback".to_owned()), scenario.dir()).unwrap();
        let places = vec![lab.place(1).unwrap()];
        let set_days =
            |days: i64| lab.clock().unwrap().offset(1).unwrap().set(days * DAY_NANOS).unwrap();
        set_days(-10);
        let cluster = Cluster::launch_at(&Launch::of(1), scenario.dir().join("logs"), places);
        let mut site = Site { cluster, scenario, bucket_key: None };
        site.cluster.ready().await;
        site.cluster.create_bucket(1, "shop", "").await;
        site.ok("set shop apples good");
        site.ok("backup create store");
        set_days(30);
        site.until_all_log(&[1], DOUBTED).await;
        set_days(-10);
        site.until_all_log(&[1], "the wall clock is right again").await;
        site.restart_all(|| set_days(0)).await;
        site.ok("set shop apples accident");
        site.ok("backup create store");
        let before =
            CliOutput::of(Command::new("date").args(["-u", "-d", "-1 hour", "+%FT%TZ"])).stdout;
        assert_eq!(site.restored(&format!("store --at {}", before.trim())), "good");
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_age_of_a_stale_read_includes_a_suspension() {
        let scenario = Scenario::begin("suspended-follower");
        let mut lab = Lab::new(Isolation::Plain("loopback".to_owned()), scenario.dir()).unwrap();
        let places = (1..=3).map(|id| lab.place(id).unwrap()).collect();
        let mut cluster = Cluster::launch_at(&Launch::of(3), scenario.dir().join("logs"), places);
        cluster.ready().await;
        cluster.create_bucket(1, "shop", "").await;
        cluster.http.put(cluster.at(1, "/shop/k"), "old").must(TIMEOUT).await;
        cluster.agree().await;
        let age = async |cluster: &Cluster| -> u64 {
            let reply =
                cluster.http.get(cluster.at(3, "/shop/k?consistency=stale")).expect(200).await;
            reply.header("x-kvdb-age-ms").unwrap().parse().unwrap()
        };
        // Until the node has reached the leader, it takes the age from its wall clock, which would hide the fault.
        tokio::time::sleep(Duration::from_secs(2)).await;
        [1, 2].into_iter().for_each(|id| cluster.kill(id));
        lab.clock().unwrap().offset(3).unwrap().set_suspended(DAY_NANOS).unwrap();
        assert!(age(&cluster).await >= 86_400_000);
    }
}
