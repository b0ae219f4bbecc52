//! The commands that moves and restores print for the user to run.

use super::*;

/// Returns the arguments of the commands that follow a label.
#[track_caller]
fn printed<'r>(report: &'r str, label: &str) -> Vec<&'r str> {
    let (_, rest) = report.split_once(label).unwrap_or_else(|| panic!("no {label:?}: {report}"));
    let commands = rest.split(['`', '\n']).next().unwrap().split(" && ");
    commands.map(|command| command.strip_prefix("kvdb ").unwrap()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn they_keep_the_key_file_and_the_scratch_and_work_in_another_directory() {
    let scenario = Scenario::begin("in-place-printed");
    let side = Side::with_shop(&scenario, "cluster").await;
    let [first, second] = ["first", "second"].map(|name| scenario.dir().join(name));
    for dir in [&first.join("room"), &second] {
        std::fs::create_dir_all(dir).unwrap();
    }
    let run = |dir: &std::path::Path, line: &str| {
        let output = CliOutput::of(side.kvdb(line).current_dir(dir));
        assert!(output.success, "{line}: {output:?}");
        output.stderr
    };
    side.call("PUT /shop/k").body("good").expect(200).await;
    run(&first, "backup keygen key");
    run(&first, "backup create store --backup-key-file key");
    side.call("PUT /shop/k").body("bad").expect(200).await;
    let options = "--backup-key-file key --scratch room --bucket shop --in-place --yes";
    let report = run(&first, &format!("restore --from store {options}"));

    let scratch = format!("--scratch {}", first.canonicalize().unwrap().join("room").display());
    for (label, value) in
        [("first run `", "good"), ("to undo it: ", "bad"), ("is interrupted, run `", "good")]
    {
        for line in printed(&report, label) {
            let is_restore = line.starts_with("restore");
            assert!(line.contains("--backup-key-file"), "{line}");
            assert_eq!(line.contains(&scratch), is_restore, "{line}");
            run(&second, &format!("{line}{}", if is_restore { " --yes" } else { "" }));
        }
        assert_eq!(side.call("GET /shop/k").expect(200).await.text(), value, "{label}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn they_name_their_cluster_and_keep_the_certificates() {
    let scenario = Scenario::begin("printed-tls");
    let (old, new) = tls_pair(&scenario).await;
    let dir = scenario.dir().canonicalize().unwrap();
    let run = |dir: &std::path::Path, line: &str| {
        let mut command = old.kvdb(line);
        command.env_remove("KVDB_URL").env_remove("KVDB_CA").env_remove("SSL_CERT_FILE");
        let output = CliOutput::of(command.current_dir(dir));
        assert!(output.success, "{line}: {output:?}");
        output.stderr
    };
    run(&dir, "cert client shop --dir old");
    let files = |dir: &str| {
        format!("--ca {dir}old/trusted.pem --cert {dir}old/shop.pem --cert-key {dir}old/shop.key")
    };
    let with_options =
        |line: &str| run(&dir, &format!("{line} --url {} {}", old.urls(), files("")));
    old.call("PUT /shop/k").body("good").expect(200).await;
    with_options("backup create store");
    old.call("PUT /shop/k").body("bad").expect(200).await;
    let restored = with_options("restore --from store --bucket shop --in-place --yes");
    let aborted = with_options(&move_to(&new, "--abort"));
    let moved = with_options(&move_to(&new, ""));

    for (report, label, side) in [
        (&restored, "first run `", &old),
        (&restored, "is interrupted, run `", &old),
        (&restored, "are paused until `", &old),
        (&restored, "to undo it: ", &old),
        (&aborted, "with the target's admin key: `", &new),
        (&moved, "to free the space at the source: ", &old),
    ] {
        let options = format!("--url {} {}", side.urls(), files(&format!("{}/", dir.display())));
        for line in printed(report, label) {
            assert!(line.contains(&options), "{line}");
        }
    }
    let finish = printed(&moved, "to free the space at the source: ")[0];
    run(&dir.join("store"), &format!("{finish} --yes"));
    assert_eq!(old.state().await, "away");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_undo_from_the_continuous_backup_names_its_absolute_path_and_asks_for_its_key() {
    let scenario = Scenario::begin("printed-continuous");
    let dir = scenario.dir().canonicalize().unwrap();
    // The node would create the store in the background, possibly after the comparison below.
    std::fs::create_dir(dir.join("own")).unwrap();
    // The node runs in this process's directory.
    let up = "../".repeat(std::env::current_dir().unwrap().components().count() - 1);
    let relative = format!("{up}{}/own", dir.strip_prefix("/").unwrap().display());
    let side = Side::start(&scenario, "cluster", Launch::of(1).flag("--backup-to", relative)).await;
    side.create_shop();
    side.call("PUT /shop/k").body("good").expect(200).await;
    let restore = side.back_up(&scenario, "other");
    side.call("PUT /shop/k").body("bad").expect(200).await;

    let report = side.ok(&in_place(&restore)).stderr;
    let undo = printed(&report, "to undo it: ")[0];
    let store = std::path::Path::new(undo.split(' ').nth(2).unwrap());
    assert!(store.is_absolute(), "{undo}");
    assert_eq!(store.canonicalize().unwrap(), dir.join("own"));
    assert!(report.contains("the undo reads the cluster's continuous backup"), "{report}");
}
