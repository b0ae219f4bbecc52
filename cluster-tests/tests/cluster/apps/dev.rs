//! `kvdb dev`.

use cluster_tests::http::Http;
use cluster_tests::wait::{holds, until};

use super::*;
use crate::project::{Project, Running};

struct Dev {
    process: Running,
    port: u16,
}

impl Dev {
    async fn start(project: &Project, options: &str) -> Self {
        let mut command = project.command(format!("dev --listen 127.0.0.1:0 {options}").trim());
        let mut process = Running::start(&mut command, &project.path("../dev.log"));
        let banner = process.prints("Ctrl-C stops").await;
        let port = banner.split_once("http://app.localhost:").unwrap().1.split_once('/').unwrap().0;
        Dev { process, port: port.parse().unwrap() }
    }

    fn request(&self, method: &str, path: &str) -> Call {
        Http::default()
            .call(method, format!("http://127.0.0.1:{}{path}", self.port))
            .header("host", "app.localhost")
    }

    async fn get(&self, path: &str) -> String {
        self.request("GET", path).send().await.unwrap().text()
    }

    async fn serves(&self, path: &str, text: &str) {
        until(text, TIMEOUT, async || {
            let body = self.get(path).await;
            holds(body == text, || format!("{body}\n{}", self.process.output()))
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_kind_of_save_is_pushed_and_a_broken_one_is_not() {
    let project = Project::new("dev-saves");
    let rename = |from, to| fs::rename(project.path(from), project.path(to)).unwrap();
    project.write("app.toml", "main = 'api'");
    project.write("scripts/api.luau", "kvdb.print(");
    let mut dev = Dev::start(&project, "").await;
    assert!(dev.process.output().contains("not pushed: fix the error"), "{}", dev.process.output());
    project.write("scripts/api.luau", "kvdb.print('in place')");
    dev.serves("/", "in place").await;
    for text in ["renamed", "renamed again"] {
        project.write("scripts/.api.luau.tmp", format!("kvdb.print('{text}')"));
        rename("scripts/.api.luau.tmp", "scripts/api.luau");
        dev.serves("/", text).await;
    }
    project.write("new/api.luau", "kvdb.print('new folder')");
    rename("scripts", "old");
    rename("new", "scripts");
    dev.serves("/", "new folder").await;
    project.write("scripts/api.luau", "kvdb.print('good')");
    dev.serves("/", "good").await;
    for text in ["one", "two"] {
        project.write("public/deep/er/a.txt~", "backup");
        project.write("public/deep/er/a.txt", text);
        dev.serves("/deep/er/a.txt", text).await;
    }
    assert_eq!(dev.get("/deep/er/a.txt~").await, "good");
    (0..3).for_each(|seed| project.write(&format!("public/{seed}.bin"), noise(seed, 4 << 20)));
    fs::remove_file(project.path("public/deep/er/a.txt")).unwrap();
    dev.serves("/deep/er/a.txt", "good").await;
    assert!(dev.request("GET", "/2.bin").expect(200).await.body == noise(2, 4 << 20));

    for (file, broken, shown) in [
        ("scripts/api.luau", "kvdb.print('bad')\nlocal = 1", "2 | local = 1"),
        ("scripts/api.luau", "kvdb.prnt('bad')", "did you mean `kvdb.print`?"),
        ("app.toml", "mian = 'api'", "1 | mian = 'api'"),
    ] {
        project.write(file, broken);
        dev.process.prints(shown).await;
        dev.process.prints("the last good version keeps running").await;
        assert_eq!(dev.get("/").await, "good");
    }
    project.write("app.toml", "main = 'api'");
    project.write("scripts/lib.luau", "return function()\n  error('\\27[2Jboom')\nend");
    project.write("scripts/api.luau", "print('hello', kvdb.req.path)\nrequire('./lib')()");
    dev.process.prints("scripts/lib.luau").await;
    until("the failure", TIMEOUT, async || {
        holds(dev.get("/x").await.contains("request id"), String::new)
    })
    .await;
    for shown in [
        "api: hello /x",
        "error: \\u{1b}[2Jboom",
        "scripts/lib.luau:2:3",
        "called from scripts/api.luau:2",
    ] {
        dev.process.prints(shown).await;
    }
    assert!(dev.process.interrupt().await.success());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_survives_a_kill_until_a_reset_and_secrets_follow_the_file() {
    let project = Project::new("dev-data");
    project.expect("dev", false, &["this is no app"]);
    project.write("app.toml", "main = 'api'");
    project.write(
        "scripts/api.luau",
        "if kvdb.req.method == 'POST' then kvdb.print(select(2, kvdb.incr('n'))) \
        else kvdb.print(select(2, pcall(kvdb.secret, 'KEY')) == 'a b') end",
    );
    project.write(".env", "\u{feff}# mine\r\nKEY='a b'\r\nEMPTY=\r\n");
    let count = async |dev: &Dev| dev.request("POST", "/").expect(200).await.text();
    let mut dev = Dev::start(&project, "").await;
    assert_eq!((count(&dev).await.as_str(), dev.get("/").await.as_str()), ("1", "true"));
    project.expect("dev --listen 127.0.0.1:0 --reset", false, &["another `kvdb dev` is running"]);
    let key = fs::read_to_string(project.path(".kvdb/dev/key")).unwrap();
    project.expect(&format!("get app n --url 127.0.0.1:{} --key {key}", dev.port), true, &["1"]);
    project.expect(&format!("get app n --url 127.0.0.1:{}", dev.port), false, &["permission"]);
    project.write(".env", "A=1\nKEY=hunter2 x\n");
    assert!(!dev.process.prints("keeps running").await.contains("hunter2"));
    assert!(dev.process.output().contains(".env: line 2"), "{}", dev.process.output());
    fs::remove_file(project.path(".env")).unwrap();
    dev.serves("/", "false").await;

    drop(dev);
    fs::remove_file(project.path(".kvdb/dev/key")).unwrap();
    let mut dev = Dev::start(&project, "").await;
    assert_eq!(count(&dev).await, "2");
    assert!(dev.process.interrupt().await.success());
    assert_eq!(count(&Dev::start(&project, "--reset").await).await, "1");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_or_a_tunnel_reaches_the_app_and_a_linked_env_is_watched() {
    let project = Project::new("dev-hosts");
    project.write("app.toml", "main = 'api'");
    project.write("scripts/api.luau", "kvdb.cookie('sid', '1') kvdb.print(kvdb.secret('K'))");
    project.write("../elsewhere/env", "K=first");
    std::os::unix::fs::symlink(project.path("../elsewhere/env"), project.path(".env")).unwrap();
    let dev = Dev::start(&project, "--host tunnel.test").await;
    let call = |host: &str| {
        Http::default()
            .post(format!("http://127.0.0.1:{}/api/x", dev.port), "")
            .header("host", host)
    };
    for host in ["127.0.0.1", "localhost:5173", "tunnel.test"] {
        assert_eq!(call(host).expect(200).await.text(), "first");
    }
    call("rebound.test").expect(404).await;
    project.write("../elsewhere/env", "K='two\nlines'");
    dev.serves("/", "two\nlines").await;
}
