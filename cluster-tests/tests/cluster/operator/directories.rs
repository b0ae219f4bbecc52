//! Data directories that are moved or replaced under a running node, and the check of a stopped node's directory.

use super::file_contents::files_below;
use super::*;

impl Site {
    /// Runs shell commands in which `$D` is the data directory of node 1.
    fn on_directory(&self, commands: &str) {
        self.shell(&format!("D={}; {commands}", self.cluster.data(1).display()));
    }

    /// Starts node 1 on its directory, and returns true if it becomes ready.
    async fn starts(&mut self) -> bool {
        self.cluster.restart(1);
        wait::until("the node to be ready or to end", TIMEOUT, async || {
            match self.cluster.process(1).is_running() {
                true => self.cluster.try_node_ready(1).await.map(|()| true),
                false => Ok(false),
            }
        })
        .await
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_has_lost_only_its_log_still_saves_its_state() {
    let mut site = Site::start("lost-log", 1).await;
    site.on_directory("rm $D/log/segments/*.log");
    site.check_quarantine(1, "apples").await;
    site.cluster.stop(1).await;
    site.on_directory("grep -q apples $D/state/*/*.sst");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_says_when_its_files_are_back() {
    let mut site = Site::start("files-back", 1).await;
    for folder in ["$D", "$D/state"] {
        site.on_directory(&format!("mv {folder} away"));
        site.until_served(1, "/-/cluster", "A restart would lose its data").await;
        site.on_directory(&format!("mv away {folder}"));
        site.until_served(1, "/-/cluster", "are back: restart it").await;
        site.cluster.stop(1).await;
        assert!(site.starts().await);
        assert_eq!(site.ok("get shop apples").stdout, "3");
    }
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_node_writes_nothing_to_the_copy_that_has_replaced_its_files() {
        // Each line puts a copy in the place of the original. The second puts the original back, if it still exists.
        for (replace, put_back) in [
            ("mv $D old; cp -a copy $D", Some("rm -r $D; mv old $D")),
            ("mv $D old; ln -s $PWD/copy $D", Some("rm $D; mv old $D")),
            ("mv $D/state old; cp -a copy/state $D", Some("rm -r $D/state; mv old $D/state")),
            ("rm -r $D/*; cp -a copy/* $D", None),
        ] {
            for waits_for_quarantine in [true, false] {
                let mut site = Site::start("replaced-directory", 1).await;
                site.scenario.phase(replace);
                site.ok("cluster snapshot");
                site.cluster.pause(1);
                site.on_directory("cp -a $D copy");
                site.cluster.resume(1);
                site.ok("set shop latest 1");
                site.cluster.pause(1);
                site.on_directory(replace);
                let folder = if replace.contains("state") { "state" } else { "" };
                let foreign = site.cluster.data(1).join(folder);
                let before = files_below(&foreign);
                site.cluster.resume(1);
                if waits_for_quarantine {
                    site.check_quarantine(1, "latest").await;
                }
                site.cluster.stop(1).await;
                assert!(files_below(&foreign) == before, "the copy has changed");
                if let Some(put_back) = put_back {
                    site.on_directory(put_back);
                    assert!(site.starts().await, "{}", site.cluster.log_tail(1));
                    assert_eq!(site.ok("get shop latest").stdout, "1");
                }
            }
        }
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn verifying_a_directory_fails_exactly_if_a_start_does() {
        let mut site = Site::start("verify-directory", 1).await;
        site.cluster.stop(1).await;
        site.on_directory("cp -a $D early");
        assert!(site.starts().await);
        site.ok("set shop pears 1");
        site.ok("cluster snapshot");
        site.ok("set shop last-write 1");
        site.cluster.kill(1);
        site.on_directory("cp -a $D sound");
        let overwrite = |offset: &str| {
            format!(
                "L=$(ls $D/log/segments/*.log | tail -n 1); printf 'torn' | dd of=$L bs=1 conv=notrunc status=none seek={offset}"
            )
        };
        for (harm, is_sound) in [
            ("true", true),
            (&overwrite("$(($(grep -aob last-write $L | cut -d: -f1) + 1000))"), true),
            ("rm $D/LOCK $D/log/segments/LOCK; rm -r $D/snapshots $D/incoming", true),
            (&overwrite("$(grep -aob last-write $L | cut -d: -f1)"), false),
            ("find $D -name '*.log' -delete", false),
            ("rm $D/log/SYNCED", false),
            ("rm -r $D/log", false),
            ("truncate -s 100 $D/log/segments/*.log", false),
            ("rm $D/IDENTITY", false),
            ("echo junk >$D/IDENTITY", false),
            ("rm $D/state/CURRENT", false),
            ("rm $D/state/*/*.sst", false),
            ("rm -r $D/state; cp -a early/state $D", false),
            ("touch $D/RESTORING", false),
        ] {
            site.scenario.phase(harm);
            site.on_directory(&format!("rm -r $D; cp -a sound $D; {harm}"));
            let before = files_below(site.cluster.data(1));
            let verified = site.run(&format!("backup verify {}", site.cluster.data(1).display()));
            assert!(files_below(site.cluster.data(1)) == before, "the directory has changed");
            assert_eq!([verified.success, site.starts().await], [is_sound; 2], "{verified:?}");
            if is_sound {
                site.cluster.kill(1);
            }
            let log = std::fs::read_to_string(site.cluster.log(1)).unwrap();
            assert!(!log.lines().last().unwrap().contains("/proc/self"), "{log}");
        }
    }

    mod default_timing {
        use super::*;

        #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
        async fn a_start_names_the_file_that_its_user_cannot_open() {
            if !nix::unistd::Uid::effective().is_root() {
                return cluster_tests::tools::skip("changing the user needs root");
            }
            let mut site = Site::start("foreign-file", 1).await;
            site.cluster.stop(1).await;
            for file in ["IDENTITY", "log/SYNCED", "state/CURRENT"] {
                site.on_directory(&format!(
                    "chown -R 0 $D; chown nobody $D/{file}; chmod 600 $D/{file}"
                ));
                let data = site.cluster.data(1).display();
                // Without its capabilities, root is an ordinary owner that can still reach the binary.
                let mut start = Command::new("setpriv");
                start
                    .args(["--bounding-set=-all", "--inh-caps=-all"])
                    .arg(cluster_tests::process::binary());
                start.args([
                    "start",
                    "--listen=127.0.0.1:0",
                    "--peer-listen=127.0.0.1:0",
                    &format!("--data={data}"),
                ]);
                let output = CliOutput::of(&mut start);
                assert!(output.stderr.contains(&format!("{data}/{file}")), "{output:?}");
            }
        }
    }
}
