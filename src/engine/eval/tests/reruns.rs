//! Random values in calls whose data changes between their runs.

use std::collections::BTreeSet;

use kvdb_rows::kv::Key;

use super::*;
use crate::operations::operation::Condition;
use crate::transaction::Lifetime;

/// Each function that returns a random value: the file that draws it, and an expression that calls it.
const FUNCTIONS: &[(&str, &str)] = &[
    ("script/functions/encoding.rs", "kvdb.uuid()"),
    ("script/functions/tokens.rs", "kvdb.access_token({permissions = {'read'}})"),
    ("features/jobs/lua/mod.rs", "kvdb.schedule('job')"),
    ("features/jobs/lua/mod.rs", "kvdb.send('p', {})"),
    ("features/apps/lua/password.rs", "kvdb.password.hash('p')"),
    ("features/apps/lua/password.rs", MARKER),
    ("features/coordination/lua.rs", "queue.push('q', '')"),
    ("features/coordination/lua.rs", "queue.push('q', '', {delay = 1})"),
    ("features/coordination/lua.rs", "(queue.push('q', '') and queue.take('q').receipt:sub(-12))"),
    ("script/functions/library.rs", NUMBER),
];
/// A call has one marker, which never leaves the node: a request has the secret in its place.
const MARKER: &str = "kvdb.secret_reference('S')";
/// A number keeps its place, but is not withdrawn from a loop.
const NUMBER: &str = "tostring(math.random(2^50))";

#[test]
fn the_list_has_every_function_that_draws_a_random_value() {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut found = Vec::new();
    for entry in walkdir::WalkDir::new(root).into_iter().map(|entry| entry.unwrap()) {
        let file = entry.path().strip_prefix(root).unwrap().to_str().unwrap();
        let draws: &[&str] = match file.rsplit('.').next() {
            _ if entry.file_type().is_dir()
                || file.contains("tests")
                || file == "script/random.rs" =>
            {
                continue;
            }
            Some("rs") => &[".draw(", ".draw_number("],
            Some("luau") => &["kvdb.uuid(", "math.random("],
            _ => continue,
        };
        let text = std::fs::read_to_string(entry.path()).unwrap();
        found.extend(draws.iter().flat_map(|draw| text.matches(draw)).map(|_| file.to_owned()));
    }
    // `kvdb.schedule` and `kvdb.send` share one draw.
    found.push("features/jobs/lua/mod.rs".to_owned());
    // So do the IDs and the receipts of work queues.
    found.extend(["features/coordination/lua.rs"; 2].map(str::to_owned));
    let mut listed: Vec<_> = FUNCTIONS.iter().map(|(file, _)| *file).collect();
    found.sort();
    listed.sort_unstable();
    assert_eq!(found, listed, "add each new function to FUNCTIONS");
}

/// Runs a script to its end, and sets random ones of the items' keys during each fetch. Returns the requests' bodies by
/// item, and the script's output.
fn run(
    source: String,
    items: &[&str],
    rng: &mut fastrand::Rng,
) -> (BTreeMap<String, String>, String) {
    let mut leader = Leader::new();
    leader.operate(Operation::PutScript {
        name: name("main"),
        source: source.clone(),
        mode: Default::default(),
        condition: Condition::Any,
    });
    let kind = BucketRequest::Run(call("main", HttpRequest::default()), Credential::new("s"));
    let (mut request, mut sent) = (leader.request(kind, None), BTreeMap::new());
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    loop {
        let work = match leader.evaluate(&request).output {
            Output::Suspended(work) => work,
            Output::Wrote(_, result) | Output::Read(result) => {
                return (sent, text(&result.expect(&source).body));
            }
            Output::Refused(error) => panic!("{source}: {error}"),
        };
        if let Suspension::Fetch(fetch) = &work {
            let crate::outbound::request::Request { path, body, .. } = &fetch.send.request;
            assert_eq!(
                sent.insert(path[1..].to_owned(), text(body)),
                None,
                "{path} was sent twice: {source}"
            );
            leader.now += 1500;
            for item in items.iter().filter(|_| rng.bool()) {
                let (key, value) = (Key::parse(item.to_string()).unwrap(), "done".into());
                let (lifetime, condition) = (Lifetime::Unlimited, Condition::Any);
                leader.operate(Operation::Set {
                    key,
                    value,
                    content_type: None,
                    lifetime,
                    condition,
                });
            }
        }
        resume(&mut request, work, "");
    }
}

#[test]
fn an_encoded_token_is_never_issued_again_with_other_options() {
    let mut rng = fastrand::Rng::with_seed(1);
    for other in ["ttl = 2592000", "ttl = 60, prefix = 'u'", "ttl = 60, permissions = {'read'}"] {
        let source = format!("for item, options in {{{{ttl = 60}}, {{{other}}}}} do if item == 2 or not kvdb.get('a') then
              local token = kvdb.base64.encode((kvdb.access_token(options)))
              if item == 1 then kvdb.fetch('p', {{path = '/a', body = token}}) else kvdb.print(token) end
            end end");
        for _ in 0..8 {
            let (sent, output) = run(source.clone(), &["a"], &mut rng);
            assert_ne!(sent["a"], output, "{other}");
        }
    }
}

#[test]
fn a_request_is_not_sent_again_for_another_order_of_its_fields() {
    let long = |last| format!(r#"{{"a":[0.1000000000000000000{last}]}}"#);
    for (first, second, is_same) in [
        (r#"{"a":1,"b":[{"c":2,"d":3}]}"#, r#"{"b":[{"d":3,"c":2}],"a":1}"#, true),
        (r#"{"a":1,"b":2}"#, r#"{"b":1,"a":2}"#, false),
        ("[1,2]", "[2,1]", false),
        ("ab", "ba", false),
        (long(1).as_str(), long(2).as_str(), false),
    ] {
        let mut leader = Leader::new();
        let source = "kvdb.fetch('p', {method = 'POST', body = (kvdb.get('body'))})".to_owned();
        let (mode, condition) = (Default::default(), Condition::Any);
        leader.operate(Operation::PutScript { name: name("main"), source, mode, condition });
        let kind = BucketRequest::Run(call("main", HttpRequest::default()), Credential::new("s"));
        let (mut request, mut sent) = (leader.request(kind, None), 0);
        for body in [first, second] {
            leader.lua(&format!("kvdb.set('body', '{body}')"));
            if let Output::Suspended(work) = leader.evaluate(&request).output {
                resume(&mut request, work, "");
                sent += 1;
            }
        }
        assert_eq!(sent, if is_same { 1 } else { 2 }, "{second}");
    }
}

mod ci {
    use super::*;

    #[test]
    fn a_random_value_stays_with_its_item_and_no_request_is_sent_twice() {
        let (items, mut rng) = (["a", "b", "c"], fastrand::Rng::with_seed(1));
        for (_, function) in FUNCTIONS {
            let mut skipped_after_sending = 0;
            for case in 0..48 {
                let is_loop = case % 2 == 0 && *function != NUMBER;
                let senders = rng.u8(1..1 << items.len());
                let sends = |number: usize| senders & (1 << number) != 0;
                let visits = items
                    .iter()
                    .enumerate()
                    .map(|(number, item)| format!("visit('{item}', {})", sends(number)));
                let source = format!(
                    "local queue = require('@kvdb/queue')
                local function visit(item, sends)
                  if kvdb.get(item) then return end
                  local value = {function}
                  if sends then kvdb.fetch('p', {{path = `/{{item}}`, body = value}}) end
                  kvdb.say(item, ' ', value)
                end\n{}",
                    // Calls on one line have the same place, as those of a loop have.
                    visits.collect::<Vec<_>>().join(if is_loop { " " } else { "\n" })
                );
                let (sent, output) = run(source.clone(), &items, &mut rng);
                let kept: BTreeMap<_, _> =
                    output.lines().map(|line| line.split_once(' ').unwrap()).collect();
                skipped_after_sending +=
                    sent.keys().filter(|item| !kept.contains_key(item.as_str())).count();
                if *function == MARKER {
                    assert!(sent.values().all(|body| body == "hunter22"), "{sent:?}");
                    continue;
                }
                let pairs: BTreeSet<_> =
                    sent.iter().map(|(item, value)| (&**item, &**value)).chain(kept).collect();
                let (owners, values): (BTreeSet<_>, BTreeSet<_>) = pairs.iter().copied().unzip();
                assert_eq!([owners.len(), values.len()], [pairs.len(); 2], "{pairs:?}: {source}");
            }
            assert!(skipped_after_sending > 0, "{function}");
        }
    }
}
