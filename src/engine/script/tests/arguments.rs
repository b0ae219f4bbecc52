//! Calls every function with a bad value in each position. Each such call fails or has a reason not to.

use std::collections::BTreeSet;

use super::*;
use crate::features::state::TriggerContext;
use crate::script::{AppRequest, CallKind};

/// A valid call of each function, with all its arguments. An optional one ends with `?`, and accepts nil.
const CALLS: &str = "
    abort 409? | 'no'?
    access_token {}
    base64.decode 'YQ'
    base64.encode 'a'
    base64.encode_url 'a'
    cancel 'id'
    changes
    commit
    compare 1 | 2
    int64 '1'
    muldiv 1 | 2 | 3
    cookie 'a' | 'b'? | {}?
    delete 'k' | {}?
    duplicate 'text'?
    ed25519.verify string.rep('a', 32) | 'text' | 'signature'?
    equal 'a'? | 'b'?
    exit 200
    expire 'k' | 5
    fetch 'api' | {}?
    files 'a'
    fold 'a'
    get 'k' | {}?
    hex.decode '61'
    hex.encode 'a'
    hmac 'key' | 'a' | 'sha1'?
    html.escape 'a'
    incr 'k' | 1 | {}?
    index 'i'
    index('i'):count 'a' | {}?
    index('i'):get 'a'?
    index('i'):list 'a' | {}?
    index('i'):rank 'k' | 'a' | {}?
    input {} | {}?
    json.array {}?
    json.decode '1'
    json.encode 1?
    json.get 'k' | {}?
    json.list 'k' | {}?
    json.or_nil 1?
    json.set 'k' | 1 | {}?
    jwt.sign {} | {algorithm = 'HS256', key = string.rep('k', 32), ttl = 5}
    jwt.verify 'a.b.c'? | {algorithm = 'HS256', key = string.rep('k', 32), issuer = 'a', audience = 'b'}
    key 'a'
    key_parts 'a'
    list 'k' | {}?
    live
    log 'a'?
    now
    password.hash 'password'
    password.verify 'password' | nil?
    presign 'files' | {key = 'a'}
    print 'a'?
    redirect '/' | 303?
    respond 200 | 1?
    say 'a'?
    schedule 'work' | 1? | {}?
    secret 'S'
    secret_reference 'S'
    send 'api' | {}? | {}?
    serve {}
    set 'k' | 1 | {}?
    sha256 'a'
    strict
    url.decode 'a'
    url.encode 'a'
    uuid
    values 'a'
    watch 'k'";

const WRONG_TYPE: &str = "print";
const UNREPRESENTABLE: &str = "0/0";
const SURPLUS: &str = "'surplus'";

fn reason_to_accept(function: &str, position: usize, value: &str) -> Option<&'static str> {
    Some(match (function, position, value) {
        ("key" | "log" | "print" | "say", _, SURPLUS) => "it takes any number of values",
        ("log" | "print" | "say", _, UNREPRESENTABLE) => "it shows the value as `tostring` does",
        ("duplicate" | "json.or_nil", 1, _) => "it examines any value",
        ("list", 1, "nil") => "a call that writes nothing may list with an optional prefix",
        ("input", 2, _) => "a wrong source is the caller's mistake, and gets 400",
        ("jwt.verify", 1, WRONG_TYPE) | ("ed25519.verify", 3, WRONG_TYPE) => {
            "whatever a client sends is just not valid"
        }
        _ => return None,
    })
}

fn calls() -> impl Iterator<Item = (&'static str, Vec<&'static str>)> {
    let split = |line: &'static str| line.trim().split_once(' ').unwrap_or((line.trim(), ""));
    CALLS
        .trim()
        .lines()
        .map(split)
        .map(|(name, args)| (name, args.split_terminator(" | ").collect()))
}

/// A strict bucket with an app, in which each of the calls works.
fn complete_world() -> World {
    use crate::features::apps::push::{Content, Push};
    use crate::operations::operation::Operation;
    use crate::policy::Credential;
    use crate::secrets::SecretName;
    let key = || Some("s".to_owned());
    let mut world = world().policy(PolicyPatch {
        secret_key: key(),
        write_key: key(),
        signing_key: key(),
        strict: Some(true),
        ..PolicyPatch::default()
    });
    let config = toml::from_str(r#"
        indexes.i = {prefix = "x:", fields = ["e"]}
        endpoints.api.url = "https://api.test"
        endpoints.files = {url = "https://files.test", s3 = {region = "r", access_key = "${S}", secret_key = "${S}"}}"#).unwrap();
    let scripts = [(
        ScriptName::parse("work").unwrap(),
        Content { sha256: script("").sha256, data: Some(String::new()) },
    )]
    .into();
    let push = Push {
        config,
        scripts,
        files: BTreeMap::new(),
        message: String::new(),
        replaces: None,
        cluster: String::new(),
    };
    let mut txn = world.transaction();
    for operation in [
        Operation::SetSecret(SecretName::parse("S").unwrap(), Some("hidden".into())),
        Operation::Push(push.into()),
    ] {
        operation.run(&mut txn, &Credential::new("s"), 1).unwrap();
    }
    for write in txn.finish().writes {
        world.store.put(write.row.encode(BUCKET), write.value.unwrap());
    }
    let app = Some(AppRequest { bound_to: Some(BUCKET), ..AppRequest::default() });
    World {
        is_private: true,
        request: HttpRequest {
            method: "GET".into(),
            path: "/".into(),
            app,
            ..HttpRequest::default()
        },
        ..world
    }
}

#[test]
fn a_bad_argument_fails_or_has_a_reason() {
    let (mut world, mut wrong) = (complete_world(), Vec::new());
    for (name, valid) in calls() {
        world.readonly = matches!(name, "live" | "watch");
        let trigger = || CallKind::Trigger(TriggerContext::default().into());
        world.kind = if name == "changes" { trigger() } else { CallKind::Request };
        let mut check = |args: &[&str], may_pass: bool, must_pass: bool| {
            let source = format!("kvdb.{name}({})", args.join(", ").replace('?', ""));
            let result = world.run(&source).result;
            if if result.is_ok() { !may_pass } else { must_pass } {
                wrong.push(format!("{source}: {:?}", result.err()));
            }
        };
        check(&valid, true, true);
        check(
            &[&valid[..], &[SURPLUS]].concat(),
            reason_to_accept(name, valid.len() + 1, SURPLUS).is_some(),
            false,
        );
        for (index, value) in (0..valid.len())
            .flat_map(|index| ["nil", WRONG_TYPE, UNREPRESENTABLE].map(|value| (index, value)))
        {
            let (mut args, is_omitted) =
                (valid.clone(), value == "nil" && valid[index].ends_with('?'));
            args[index] = value;
            check(
                &args,
                is_omitted || reason_to_accept(name, index + 1, value).is_some(),
                is_omitted,
            );
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn the_calls_cover_every_function() {
    let listed = world().prints("for name, value in pairs(kvdb) do
        if type(value) == 'function' then kvdb.say(name) continue end
        for inner, own in pairs(value) do if type(own) == 'function' then kvdb.say(name, '.', inner) end end
    end");
    let called: BTreeSet<_> =
        calls().map(|(name, _)| name).filter(|name| !name.contains(':')).collect();
    assert_eq!(listed.lines().collect::<BTreeSet<_>>(), called);
}
