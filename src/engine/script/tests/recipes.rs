//! Each recipe does what it does for the owner, or fails with a client error: for any access key, under `default_ttl`, and
//! with binary input.

use super::*;
use crate::api::ErrorCode;
use crate::policy::Credential;

/// A recipe, and its query or body.
const CALLS: [(&str, &str); 16] = [
    ("feature_flags", "user=kim"),
    ("inventory_transfer", r#"from=west&to=east&items={"apple":1}"#),
    ("leaderboard", "action=submit&player=kim&score=7"),
    ("leaderboard", "action=top&n=3"),
    ("session_store", "action=start&user=kim"),
    ("session_store", "action=user&id=s"),
    ("session_store", "action=end&id=s"),
    ("shopping_cart", "action=add&item=apple&n=2"),
    ("shopping_cart", "action=show"),
    ("shopping_cart_open", ""),
    ("url_shortener", "url=https://example.com/"),
    ("url_shortener", "code=c"),
    ("buy", "n=2"),
    ("edit", "version=12&text=new"),
    ("event", "text=one"),
    ("pay", r#"{"from":"kim","to":"ann","amount":5}"#),
];

/// The source in `deploy/examples`, or in the manual.
fn source(name: &str) -> String {
    let read = |path: &str| {
        std::fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR")))
    };
    read(&format!("deploy/examples/{name}.lua")).unwrap_or_else(|_| {
        let pages = read("README.md").unwrap() + &read("docs/guides/scripts.md").unwrap();
        let (_, rest) = pages.split_once(&format!(">{name}.lua <<'END'\n")).unwrap();
        rest.split_once("\nEND\n").unwrap().0.to_owned()
    })
}

fn bucket(default_ttl: u64, input: &'static str) -> World {
    let [secret_key, write_key, read_key, signing_key] =
        ["s", "w", "r", "g"].map(|key| Some(key.to_owned()));
    let mut world = world().policy(PolicyPatch {
        secret_key,
        write_key,
        read_key,
        signing_key,
        default_ttl: Some(default_ttl),
        strict: Some(true),
        ..PolicyPatch::default()
    });
    for key in [
        "flag:a",
        "stock:west:apple",
        "session:s",
        "item:apple",
        "url:c",
        "apples",
        "sold",
        "page",
        "account:kim",
    ] {
        world = world.with(key, "100");
    }
    add_index(&mut world, "scores", r#"{"prefix":"player:","fields":["score"],"counted":true}"#);
    world.request.body = input.into();
    world.request.headers =
        [("content-type".into(), "application/x-www-form-urlencoded".into())].into();
    input
        .split('&')
        .filter_map(|pair| pair.split_once('='))
        .fold(world, |world, (name, value)| world.var(name, value))
}

fn status(outcome: &Outcome) -> u16 {
    outcome
        .result
        .as_ref()
        .map_or_else(|error| ErrorCode::of(error).status().as_u16(), |response| response.status)
}

#[test]
fn every_recipe_is_right_or_fails_clearly() {
    for (name, input) in CALLS {
        let (source, mut world) = (source(name), bucket(3, input));
        let right = bucket(0, input).run(&source);
        assert!(status(&right) < 400 && right.log.is_empty(), "{name}: {right:?}");
        let keys = |outcome: &Outcome| {
            outcome
                .rows
                .iter()
                .filter(|write| write.row.table == Table::Key)
                .cloned()
                .collect::<Vec<_>>()
        };
        for key in ["w", "r", "s"] {
            world.grant =
                crate::access::authority::grant(&mut world.transaction(), &Credential::new(key))
                    .unwrap();
            let seen = world.run(&source);
            // A token's text depends on the bucket's salt.
            let is_right = keys(&seen) == keys(&right)
                && (seen.result == right.result
                    || (name.ends_with("_open") && status(&seen) == 200));
            assert!(
                is_right || (key != "s" && status(&seen) == 403 && seen.rows.is_empty()),
                "{name} {input} with {key}: {seen:?}"
            );
        }
        let (vars, binary) = (world.vars.clone(), Bytes::from_static(b"\x80\x04\0\""));
        world.request.body = binary.clone();
        for var in vars.keys().map(SmolStr::as_str).chain(input.starts_with('{').then_some("body"))
        {
            world.vars = vars.clone();
            world.vars.insert(var.into(), binary.clone());
            assert_eq!(status(&world.run(&source)) / 100, 4, "{name}: {var}");
        }
    }
}
