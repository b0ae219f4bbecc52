//! The directories, times and summaries of restores.

use std::process::Command;
use std::time::{Duration, Instant};

use cluster_tests::cli::Cli;
use cluster_tests::cluster::CliOutput;
use cluster_tests::{process, tools};

use super::Site;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_is_private_and_removes_only_what_it_made() {
    let site = Site::start("restore-directories", 1).await;
    site.ok("backup create store");
    site.cluster.until_logged(1, "copy all data").await;
    site.shell("mkdir -p disk/lost+found own/log store/lost+found/base/x; echo >store/lost+found/base/x/manifest; ln -s disk link");
    assert_eq!(site.ok("backup list store").stderr, "");
    site.fails("restore --from store --data own", "not empty");
    for data in ["link", "new"] {
        site.fails(&format!("restore --from store --data {data} --revision shop@9999"), "9999");
    }
    site.shell(r#"test -L link -a -d own/log -a ! -e new -a "$(ls disk)" = lost+found"#);
    site.ok("restore --from store --data link");
    site.shell(r#"test -z "$(find store disk/* -name lost+found -prune -o -perm /077 -print)""#);

    site.shell("cp -r disk kvdb-scratch-1; cd kvdb-scratch-1; rmdir lost+found; touch RESTORING");
    site.fails("start --data kvdb-scratch-1 --listen 127.0.0.1:0", "has not finished");
    site.ok("backup verify store");
    site.shell("! ls -d kvdb-scratch-*");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn printed_times_restore_their_state_and_only_keys_count_as_expired() {
    let site = Site::start("restore-times", 1).await;
    site.ok("bucket create --id tokens --secret-key s --signing-key t");
    site.ok("backup create store");
    site.ok("token create tokens --key s --prefix a read --ttl 1");
    let expired = Instant::now() + Duration::from_millis(1100);
    site.ok("set shop apples 4");
    site.ok("backup create store");
    tokio::time::sleep_until(expired.into()).await;
    let (list, summary) =
        (site.ok("backup list store").stdout, site.ok("backup verify store").stdout);
    assert!(!summary.contains("expired"), "{summary}");
    for (text, label, value) in
        [(&list, "from=", "3"), (&list, "until=", "4"), (&summary, "until", "4")]
    {
        let time = text.split_once(label).unwrap().1.split_whitespace().next().unwrap();
        assert_eq!(site.restored(&format!("store --at {time}")), value, "{text}");
    }
}

mod ci {
    use super::*;

    mod default_timing {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_restore_onto_a_full_disk_fails() {
            if !nix::unistd::geteuid().is_root() {
                return tools::skip("mounting a small disk needs root");
            }
            let site = Site::start("restore-full", 1).await;
            let value: Vec<u8> =
                std::iter::repeat_with(|| fastrand::u8(..)).take(1_000_000).collect();
            for key in 0..70 {
                site.cluster
                    .http
                    .put(site.cluster.at(1, &format!("/shop/{key}")), value.clone())
                    .expect(200)
                    .await;
            }
            site.ok("backup create store");
            let script = "mkdir small; mount -t tmpfs -o size=4m tmpfs small; timeout -s KILL 30 \"$0\" restore --from store --data small";
            let mut command = Command::new("unshare");
            command
                .args(["--mount", "sh", "-ec", script])
                .arg(process::binary())
                .current_dir(site.scenario.dir());
            let output = CliOutput::of(&mut command);
            assert!(!output.success && output.stderr.contains("no space on disk"), "{output:?}");
        }
    }
}
