//! Exports and imports that are interrupted, wrong, or not what they seem.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpListener;
use std::process::Stdio;

use cluster_tests::cli::Cli;
use cluster_tests::wait::{self, holds};

use super::{Site, TIMEOUT};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_interrupted_import_is_replaced_and_other_buckets_are_not() {
    let site = Site::start("import-killed", 1).await;
    let export = site.ok("bucket export shop").stdout;
    fs::write(site.path("export"), &export).unwrap();
    site.fails("bucket import copy export --default-ttl 20y", "bucket is deleted again");
    for name in ["copy", "taken"] {
        let mut import =
            site.kvdb(&format!("bucket import {name} -")).stdin(Stdio::piped()).spawn().unwrap();
        writeln!(import.stdin.as_ref().unwrap(), "{}", export.lines().next().unwrap()).unwrap();
        wait::until("the bucket", TIMEOUT, async || {
            holds(site.ok("bucket list").stdout.contains(name), String::new)
        })
        .await;
        site.fails(&format!("bucket import {name} export"), "is running");
        import.kill().unwrap();
        import.wait().unwrap();
    }
    site.ok("bucket import copy export --secret-key s");
    assert_eq!(site.ok("get copy apples --key s").stdout, "3");
    site.fails("bucket import copy export --secret-key s", "exists");

    site.ok("bucket change taken --secret-key s");
    site.ok("bucket delete taken --yes --key s");
    site.ok("bucket create --id taken");
    site.ok("set taken apples mine");
    site.fails("bucket import taken export", "exists");
    assert_eq!(site.ok("get taken apples").stdout, "mine");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_import_keeps_rollbacks_and_names_scripts_that_anyone_can_call() {
    let site = Site::start("import-scripts", 1).await;
    site.ok("bucket delete shop --yes");
    site.ok("bucket create --id shop --secret-key s");
    for version in 1..=3 {
        site.cluster
            .put_script_as(
                1,
                "shop",
                "pay?run_as=owner",
                &format!("kvdb.print({version})"),
                Some("s"),
            )
            .await;
    }
    site.ok("script rollback shop pay --key s");
    fs::write(site.path("export"), site.ok("bucket export shop --key s").stdout).unwrap();
    let warning = site.ok("bucket import copy export --secret-key s").stderr;
    assert_eq!(site.ok("script run copy pay").stdout, "2");
    site.ok("script rollback copy pay --key s");
    assert_eq!(site.ok("script run copy pay").stdout, "1");
    assert!(warning.contains("run as the owner: pay"), "{warning}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_export_without_its_header_or_digest_fails() {
    let site = Site::start("export-checked", 1).await;
    let export = site.ok("bucket export shop").stdout;
    for (body, why) in [
        ("apples\n".to_owned(), "no export"),
        (String::new(), "no export"),
        (export.split_inclusive('\n').take(3).collect(), "incomplete"),
        (export.replace("apples", "pears"), "digest"),
    ] {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            assert!(stream.read(&mut [0; 4096]).unwrap() > 0);
            write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{body}", body.len())
                .unwrap();
        });
        site.fails(&format!("bucket export shop --url {address}"), why);
    }
}
