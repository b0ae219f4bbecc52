//! Other people's tools, against this product: Schemathesis and the types of openapi-typescript hold the answers
//! to the OpenAPI document, promtool judges the metrics, a foreign client of server-sent events reconnects, and
//! the JavaScript client of the hosted service works.
//!
//! `make setup ARGS=clients` installs them. A test whose tool is missing is skipped.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use cluster_tests::contract::hosted;
use cluster_tests::launch::{ADMIN_KEY, Launch};
use cluster_tests::scenario::Scenario;
use cluster_tests::tools::{has, sized, tool};
use cluster_tests::wait;

/// Maximum seconds that a tool may run, for `timeout`.
const TOOL_SECONDS: &str = "540";
/// Maximum time until a client has connected.
const PATIENCE: Duration = Duration::from_secs(20);

fn files() -> PathBuf {
    Scenario::checkout().join("cluster-tests/tests/outside")
}

/// Runs a tool, for a limited time. Panics with its output if it fails.
fn run(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).output().unwrap();
    let text = [output.stdout, output.stderr].concat();
    let text = String::from_utf8_lossy(&text).into_owned();
    assert!(output.status.success(), "{command:?}: {}\n{text}", output.status);
    text
}

fn limited(program: impl Into<PathBuf>) -> Command {
    let mut command = Command::new("timeout");
    command.arg(TOOL_SECONDS).arg(program.into());
    command
}

async fn generate_requests(options: &[&str]) {
    let scenario = Scenario::begin("schemathesis");
    let Some(schemathesis) = tool("outside/bin/schemathesis") else { return };
    let cluster = Launch::of(1).start(&scenario).await;
    for bucket in ["b", "changed"] {
        let keys = format!("secret_key={ADMIN_KEY}&signing_key=signer");
        cluster.create_bucket(1, bucket, &keys).await;
    }
    scenario.phase("generate requests");
    let output = run(limited(schemathesis)
        .arg("--config-file")
        .arg(files().join("schemathesis.toml"))
        .args(["run", "--no-color", &cluster.at(1, "/-/openapi.json")])
        .args(options)
        .env("SCHEMATHESIS_HOOKS", files().join("schemathesis_hooks.py"))
        .env("PYTHONDONTWRITEBYTECODE", "1")
        .current_dir(scenario.dir()));
    scenario.say(output.trim_end().lines().last().unwrap_or_default());
}

/// Runs the pytest suite in a folder.
fn pytest(suite: &'static str) {
    pytest_part(suite, "");
}

/// Runs the tests of a suite that a `-k` expression selects. pytest fails if it selects none.
fn pytest_part(suite: &'static str, selection: &str) {
    let scenario = Scenario::begin(suite);
    let Some(pytest) = tool("outside/bin/pytest") else { return };
    let output = run(limited(pytest)
        .args(["-q", "-p", "no:cacheprovider", "-k", selection])
        .arg(files().join(suite))
        .env("KVDB_BIN", cluster_tests::process::binary())
        .env("PYTHONDONTWRITEBYTECODE", "1"));
    scenario.say(output.trim_end().lines().last().unwrap_or_default());
}

// The largest suites run in parts. On a slow machine, the whole of one takes longer than a tool may run.
const PROXIED_STREAMS: &str =
    "test_apps.py or test_batches.py or test_live.py or test_reconnects.py or test_watches.py";
const CLIENT_STREAMS: &str = "test_lifetimes.py or test_live.py or test_subscriptions.py";
const CONSOLE_TRUTH: &str = "test_rights.py or test_stale_actions.py or test_dry_runs.py";
const CONSOLE_SCREENS: &str = "test_accessibility.py";
const CONSOLE_OPERATIONS: &str = "test_apps.py or test_cluster.py or test_scale.py or test_tabs.py";

mod ci {
    use super::*;

    mod default_timing {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn types_generated_from_the_openapi_document_compile() {
            let scenario = Scenario::begin("typescript");
            let Some(tsc) = tool("outside/node_modules/.bin/tsc") else { return };
            let Some(generator) = tool("outside/node_modules/.bin/openapi-typescript") else {
                return;
            };
            let cluster = Launch::of(1).start(&scenario).await;
            let document = cluster.http.get(cluster.at(1, "/-/openapi.json")).expect(200).await;
            fs::write(scenario.dir().join("api.json"), document.text()).unwrap();
            fs::copy(files().join("client.ts"), scenario.dir().join("client.ts")).unwrap();
            scenario.phase("generate types, and compile a client with them");
            run(limited(generator)
                .args(["api.json", "--output", "api.ts"])
                .current_dir(scenario.dir()));
            run(limited(tsc)
                .args(["--noEmit", "--strict", "client.ts"])
                .current_dir(scenario.dir()));
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn promtool_finds_nothing_to_say_about_the_metrics() {
            let scenario = Scenario::begin("promtool");
            if !has("promtool") {
                return;
            }
            let cluster = Launch::of(1).start(&scenario).await;
            cluster.create_bucket(1, "b", "").await;
            cluster.http.put(cluster.at(1, "/b/k"), "v").expect(200).await;
            let metrics = cluster.http.get(cluster.at(1, "/metrics")).expect(200).await;
            let file = scenario.dir().join("metrics");
            fs::write(&file, metrics.text()).unwrap();
            let check = limited("promtool")
                .args(["check", "metrics"])
                .stdin(fs::File::open(file).unwrap())
                .output()
                .unwrap();
            let text = String::from_utf8_lossy(&[check.stdout, check.stderr].concat()).into_owned();
            assert!(check.status.success() && text.is_empty(), "{}\n{text}", check.status);
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_foreign_client_follows_a_bucket_across_a_restart() {
            const KEYS: usize = 20;
            let scenario = Scenario::begin("eventsource");
            let Some(modules) = tool("outside/node_modules") else { return };
            let mut cluster = Launch::of(3).start(&scenario).await;
            let leader = cluster.leader().await;
            let watched = cluster.others(leader).into_iter().next().unwrap();
            cluster.create_bucket(leader, "b", "").await;

            scenario.phase("watch a follower");
            let log = scenario.dir().join("keys");
            let last = format!("k{:02}", KEYS - 1);
            let mut client = limited("node")
                .arg(files().join("watch.mjs"))
                .arg(modules)
                .args([&cluster.at(watched, "/b/?watch"), &last])
                .stdout(fs::File::create(&log).unwrap())
                .spawn()
                .unwrap();
            let printed = || fs::read_to_string(&log).unwrap();
            wait::until("the client's first event", PATIENCE, async || {
                if printed().starts_with("at") { Ok(()) } else { Err(printed()) }
            })
            .await;

            scenario.phase("write, and restart the follower meanwhile");
            for number in 0..KEYS {
                if number == KEYS / 2 {
                    cluster.kill(watched);
                }
                cluster
                    .http
                    .put(cluster.at(leader, &format!("/b/k{number:02}")), "v")
                    .expect(200)
                    .await;
            }
            cluster.restart(watched);
            assert!(client.wait().unwrap().success(), "{}", printed());
            let printed = printed();
            let keys: Vec<_> =
                printed.lines().filter(|line| *line != "at").map(str::to_owned).collect();
            let expected: Vec<_> = (0..KEYS).map(|number| format!("k{number:02}")).collect();
            assert_eq!(keys, expected, "each key comes once, in order");
        }

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn the_javascript_client_of_the_hosted_service_works_on_every_node() {
            if !has("node") {
                return;
            }
            let scenario = Scenario::begin("hosted");
            let cluster = Launch::of(3).start(&scenario).await;
            let client = crate::contract::path("hosted/client.mjs");
            for id in cluster.ids() {
                assert_eq!(hosted::javascript(&client, cluster.url(id)), None);
            }
            cluster.agree().await;
        }

        #[test]
        fn the_example_service_and_the_trigger_recipes_work() {
            pytest("service");
        }

        #[test]
        fn the_commands_of_the_recovery_guide_work() {
            pytest("recovery");
        }

        #[test]
        fn the_commands_of_the_guide_to_reports_work() {
            pytest("reports");
        }

        /// CI runs these few cases of each large suite instead of the whole.
        mod samples {
            use super::*;

            #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
            async fn generated_requests() {
                generate_requests(&["--max-examples", "1", "--phases", "fuzzing"]).await;
            }

            #[test]
            fn proxies() {
                pytest_part(
                    "proxies",
                    "test_conditional_writes or test_forged_addresses_are_ignored",
                );
            }

            #[test]
            fn clients() {
                pytest_part(
                    "clients",
                    "(test_cases.py or test_rust.py) and conditional and writes or (test_cases.py and holder and not nginx) \
                     or only_failing_jobs or recorded_job or does_not_shrink or first_ended_lease",
                );
            }

            #[test]
            fn console() {
                pytest_part(
                    "console",
                    "test_a_key_is_created_and_deleted or test_a_page_of_another_origin",
                );
            }

            #[test]
            fn web() {
                pytest_part("web", "test_pages.py or test_tus.py");
            }
        }
    }
}

mod nightly {
    use super::*;

    #[test]
    fn proxies_and_ordinary_clients_get_the_results_of_a_direct_connection() {
        pytest_part("proxies", &format!("not ({PROXIED_STREAMS})"));
    }

    #[test]
    fn proxies_pass_on_apps_and_streams() {
        pytest_part("proxies", PROXIED_STREAMS);
    }

    #[test]
    fn the_installed_client_libraries_pass_their_cases() {
        let others = "test_failover.py or test_leases.py or test_silence.py or test_workers.py \
            or test_rules.py or test_unattended.py";
        pytest_part("clients", &format!("not ({others} or {CLIENT_STREAMS})"));
    }

    #[test]
    fn the_installed_client_libraries_resume_their_streams() {
        pytest_part("clients", CLIENT_STREAMS);
    }

    #[test]
    fn the_installed_client_libraries_keep_their_leases() {
        pytest_part("clients", "test_leases.py");
    }

    #[test]
    fn the_installed_client_libraries_run_workers() {
        pytest_part("clients", "test_workers.py");
    }

    #[test]
    fn the_installed_client_libraries_run_unattended() {
        pytest_part("clients", "test_unattended.py");
    }

    /// The program is the example in the crate's README.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_installed_client_crate_works_in_a_new_cargo_project() {
        let scenario = Scenario::begin_on_disk("rust-crate");
        let (checkout, dir) = (Scenario::checkout(), scenario.dir());
        scenario.phase("publish the working tree in a git repository");
        let repository = dir.join("kvdb.git");
        run(Command::new("git").args(["init", "--quiet", "--bare"]).arg(&repository));
        for action in [
            &["add", "--all"][..],
            &["commit", "--quiet", "--no-verify", "--no-gpg-sign", "-m", "test"][..],
        ] {
            run(Command::new("git")
                .args([
                    "-c",
                    "user.name=test",
                    "-c",
                    "user.email=test@example.com",
                    "--work-tree=.",
                ])
                .args(action)
                .env("GIT_DIR", &repository)
                .current_dir(&checkout));
        }

        scenario.phase("build a project that depends on it");
        let readme = fs::read_to_string(checkout.join("src/clients/rust/README.md")).unwrap();
        let block = |opening: &str| {
            readme.split_once(opening).unwrap().1.split_once("```").unwrap().0.to_owned()
        };
        let url = format!("\"file://{}\"", repository.display());
        let dependencies = block("```toml\n").replace("\"URL\"", &url);
        let package = "[package]\nname = \"shop\"\nedition = \"2024\"\n[workspace]\n";
        let project = dir.join("shop");
        fs::create_dir_all(project.join("src")).unwrap();
        fs::write(project.join("Cargo.toml"), format!("{package}{dependencies}")).unwrap();
        fs::write(project.join("src/main.rs"), block("```rust,no_run\n")).unwrap();
        // With the same versions, no new release of a dependency can fail the test.
        fs::copy(checkout.join("Cargo.lock"), project.join("Cargo.lock")).unwrap();
        run(limited(env!("CARGO"))
            .args(["build", "--target-dir", "target", "--config", "profile.dev.debug=false"])
            .current_dir(&project));
        let locked = fs::read_to_string(project.join("Cargo.lock")).unwrap();
        for server_only in ["rocksdb", "mlua", "openraft", "axum"] {
            assert!(!locked.contains(&format!("name = \"{server_only}\"")), "{server_only}");
        }

        scenario.phase("run it");
        let cluster = Launch::of(1).start(&scenario).await;
        cluster.create_bucket(1, "shop", "").await;
        let output =
            run(limited(project.join("target/debug/shop")).env("KVDB_URL", cluster.url(1)));
        assert_eq!(output, "sold: Some(b\"1\")\nmail to b\"kim@example.com\"\n");
    }

    #[test]
    fn the_console_is_accessible_in_chromium() {
        pytest_part("console", CONSOLE_SCREENS);
    }

    #[test]
    fn the_console_operates_apps_and_clusters_in_chromium() {
        pytest_part("console", CONSOLE_OPERATIONS);
    }

    #[test]
    fn the_console_edits_data_in_chromium() {
        pytest_part(
            "console",
            &format!("not ({CONSOLE_SCREENS} or {CONSOLE_OPERATIONS} or {CONSOLE_TRUTH})"),
        );
    }

    #[test]
    fn the_console_shows_what_will_happen_in_chromium() {
        pytest_part("console", CONSOLE_TRUTH);
    }

    #[test]
    fn web_apps_work_with_stock_clients_and_tools() {
        pytest("web");
    }

    #[test]
    fn generated_clients_and_the_go_example_work() {
        pytest("generated");
    }

    mod sized {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn generated_requests_get_the_answers_that_the_openapi_document_promises() {
            generate_requests(&["--max-examples", sized("5", "20")]).await;
        }
    }

    mod alone {
        use super::*;

        #[test]
        fn the_installed_client_libraries_leave_silent_nodes() {
            pytest_part("clients", "test_silence.py");
        }

        #[test]
        fn the_installed_client_libraries_follow_the_same_rules() {
            pytest_part("clients", "test_rules.py");
        }

        mod sized {
            use super::*;

            #[test]
            fn the_installed_client_libraries_survive_leader_kills() {
                pytest_part("clients", "test_failover.py");
            }
        }
    }
}
