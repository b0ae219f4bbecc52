//! `kvdb push` and `kvdb pull`.

use std::os::unix::fs::symlink;

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_is_served_and_pulled_as_it_was_saved() {
    let shop = Shop::start("app-folder", Launch::of(1)).await;
    shop.write("app/app.toml", "\u{feff}# mine\r\nmain = \"api\"\r\n");
    shop.write("app/scripts/api.lua", "\u{feff}kvdb.respond(404, {require('./lib/a')})\r\n");
    shop.write("app/scripts/lib/a.luau", "return 'a'\r\n");
    let files: [(&str, &str, &[u8], &str); 5] = [
        (
            "Cafe\u{301} menu.html",
            "Caf%C3%A9%20menu.html",
            b"\xef\xbb\xbf<p>\r\n",
            "text/html; charset=utf-8",
        ),
        ("a+b#?%.png", "a+b%23%3F%25.png", b"\x89PNG\xff", "image/png"),
        ("latin.txt", "latin.txt", b"caf\xe9", "text/plain"),
        (".well-known/x", ".well-known/x", b"", "text/plain; charset=utf-8"),
        ("m.mjs", "m.mjs", b"1", "application/javascript"),
    ];
    files
        .iter()
        .for_each(|(name, _, content, _)| shop.write(&format!("app/public/{name}"), content));
    shop.write("app/public/.env", "secret");
    shop.write("outside", "secret");
    symlink(shop.path("outside"), shop.path("app/public/link")).unwrap();
    assert!(shop.ok("push shop app --message first").stderr.contains("skipped public/link"));
    for (name, url, content, media) in files {
        let reply = shop.request(&format!("GET /~shop/{url}")).expect(200).await;
        assert_eq!(
            (&reply.body[..], reply.header("content-type")),
            (content, Some(media)),
            "{name}"
        );
    }
    for hidden in [".env", "link", "..%2Fapp.toml"] {
        assert_eq!(
            shop.request(&format!("GET /~shop/{hidden}")).expect(404).await.text(),
            r#"["a"]"#
        );
    }

    assert!(shop.ok("pull shop copy").stdout.ends_with(": first\n"));
    assert_eq!(fs::read(shop.path("copy/public/Café menu.html")).unwrap(), files[0].2);
    for folder in ["app", "copy"] {
        assert!(shop.ok(&format!("push shop {folder}")).stderr.contains("no changes"), "{folder}");
    }
    shop.write("app/scripts/api.lua", "mine");
    shop.fails("pull shop app", "scripts/api.lua differs");
    assert_eq!(shop.ok("pull shop app --yes").stdout.lines().count(), 2, "only that file");
    shop.write("app/app.toml", "main = ");
    shop.fails("pull shop app --yes", "app.toml");
    assert!(!shop.path("app/scripts/api.luau").exists(), "a second file for the script `api`");
    fs::create_dir(shop.path("linked")).unwrap();
    symlink(shop.path("app/scripts"), shop.path("linked/public")).unwrap();
    shop.fails("pull shop linked --yes", "symbolic link");
    fs::create_dir_all(shop.path("nested/scripts")).unwrap();
    symlink(shop.path("app/scripts/lib"), shop.path("nested/scripts/lib")).unwrap();
    shop.fails("pull shop nested --yes", "symbolic link, so nothing was written");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mistakes_name_the_file_and_risks_need_consent() {
    let shop = Shop::start("app-mistakes", Launch::of(1)).await;
    shop.fails("push shop", "this is no app");
    shop.write("app/scripts/api.luau", "kvdb.print(1)\n");
    shop.write("app/scripts/old.luau", "return\n");
    shop.write("app/app.toml", "main = 'api'\n");
    shop.request("PUT /shop/scripts/single").bearer("s").body("return").expect(200).await;
    shop.ok("push shop app");
    let before = shop.revision().await;
    for (path, content, why) in [
        ("scripts/lib/bad.lua", &b"\n\nlocal = 1"[..], "scripts/lib/bad.lua:3:"),
        ("scripts/api.lua", b"return", "same name"),
        ("scripts/my script.lua", b"return", "scripts/my script.lua: a script name"),
        ("scripts/wide.lua", b"\xff\xfer\0", "scripts/wide.lua: the file is not UTF-8"),
        ("public/big.bin", &noise(1, (4 << 20) + 1), "public/big.bin: it has 4194305 bytes"),
        (
            "scripts/single.lua",
            b"return",
            "`single` was callable as the caller, and becomes private",
        ),
    ] {
        shop.write(&format!("app/{path}"), content);
        shop.fails("push shop app", why);
        fs::remove_file(shop.path(&format!("app/{path}"))).unwrap();
    }
    shop.write("app/app.toml", "main = 'api'\nfallbak = 'x'\n");
    shop.fails("push shop app", "app.toml: TOML parse error at line 2");
    shop.write("app/app.toml", "main = 'api'\n[callable]\nold = {run_as = 'owner'}\n");
    shop.fails("push shop app", "`old` was private, and becomes callable as the owner");
    shop.write("app/app.toml", "main = 'api'\n");
    fs::remove_file(shop.path("app/scripts/old.luau")).unwrap();
    shop.fails("push shop app", "`old` is removed");
    shop.write("app/scripts/api.luau", "kvdb.print(2)\n");
    assert!(shop.ok("push shop app --diff").stdout.contains("-kvdb.print(1)\n+kvdb.print(2)\n"));
    assert_eq!(shop.revision().await, before);

    assert!(
        shop.ok("push shop app --yes")
            .stdout
            .starts_with("change  scripts/api.luau\nremove  scripts/old.luau\n")
    );
    let scripts = shop.ok("script list shop").stdout;
    assert_eq!(
        scripts.lines().map(|line| line.split(' ').next().unwrap()).collect::<Vec<_>>(),
        ["api", "single"]
    );
    shop.ok("bucket create --id half --secret-key s --write-key w --open-reads");
    shop.fails("push half app", "forge sessions");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_closed_pipe_or_a_wrong_folder_is_no_success() {
    let shop = Shop::start("app-accidents", Launch::of(1)).await;
    let unread = |line: &str| {
        let (_, closed) = std::io::pipe().unwrap();
        CliOutput::of(shop.kvdb(line).stdout(closed))
    };
    shop.write("app/public/index.html", "page");
    assert!(unread("push shop app").success);
    shop.write("other/public/favicon.ico", "");
    assert!(!unread("push shop other").success);
    shop.fails("push shop other", "every file of the deployed app is removed");
    shop.write("app/App.toml", "");
    shop.fails("push shop app", "rename it to app.toml");
    shop.fails("push ./app shop", "'./app'");
    assert_eq!(shop.request("GET /~shop/").expect(200).await.text(), "page");

    shop.write("export", shop.ok("bucket export shop").stdout);
    let lost = unread("bucket import copy export");
    assert!(!lost.success && lost.stderr.contains("secret key was not printed"), "{lost:?}");
    assert!(shop.ok("bucket import copy export").stdout.contains("secret key"));
}

mod ci {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn files_beyond_one_entry_go_first_and_survive_an_export() {
        let shop = Shop::start("app-large", Launch::of(3)).await;
        (0..3).for_each(|number| {
            shop.write(&format!("app/public/{number}.bin"), noise(number, 3 << 20))
        });
        shop.fails("push shop app", "--files-first");
        shop.ok("push shop app --files-first");
        shop.write("export", shop.ok("bucket export shop").stdout);
        shop.ok("bucket import copy export");
        for (bucket, number) in ["shop", "copy"]
            .into_iter()
            .flat_map(|bucket| (0..3).map(move |number| (bucket, number)))
        {
            let reply = shop.request(&format!("GET /~{bucket}/{number}.bin")).expect(200).await;
            assert!(reply.body == noise(number, 3 << 20), "{bucket} {number}");
        }
    }
}
