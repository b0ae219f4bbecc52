//! The rule for scripts that list token names. The cluster test `apps::script_tokens` covers every way of calling.

use super::*;
use crate::access::authority;
use crate::features::triggers::tests::{push, with_app};
use crate::policy;

#[test]
fn a_list_needs_valid_names() {
    let leader = &mut with_app("", &[]);
    let many = format!("tokens = {:?}", Vec::from_iter((0..33).map(|n| n.to_string())));
    for (fields, expected) in [
        ("tokens = ['*']", "a token's name"),
        (&many, "at most 32"),
        ("tokens = [], run_as = 'owner'", "remove `run_as`"),
    ] {
        let operation = push(&format!("callable.s = {{{fields}}}"), &[("s", "")]);
        let request =
            leader.request(BucketRequest::Operation(operation, Credential::new("s"), None), None);
        let Output::Read(Err(failure)) = leader.evaluate(&request).output else {
            panic!("{fields} is accepted")
        };
        assert!(failure.error.to_string().contains(expected), "{}", failure.error);
    }
}

/// Creates a named token that may run scripts, and returns its text.
fn named_token(leader: &mut Leader, name: &str) -> String {
    let secret = "x".repeat(43);
    let token = crate::access::named_token::NamedToken {
        name: name.to_owned(),
        permissions: "execute".to_owned(),
        prefix: String::new(),
        ttl: 60,
        secret: policy::KeyHash::of(&secret).unwrap(),
    };
    let create =
        BucketRequest::Operation(Operation::NameToken(Box::new(token)), Credential::new("s"), None);
    let Output::Wrote(_, Ok(created)) = leader.evaluate(&leader.request(create, None)).output
    else {
        panic!("no token")
    };
    leader.apply();
    format!("{}.{secret}", created.body.escape_ascii())
}

#[test]
fn only_the_owner_and_the_listed_tokens_may_call_and_each_has_a_name_in_logs() {
    let leader = &mut with_app("", &[]);
    leader.operate(push(
        "callable.listed = {tokens = ['till']}",
        &[("listed", ""), ("unlisted", "")],
    ));
    let (till, other) = (named_token(leader, "till"), named_token(leader, "other"));
    for (secret, logged_as, allowed) in [
        ("s", "the secret key", [true, true]),
        ("w", "the write key", [false, false]),
        (&till, "token till", [true, false]),
        (&other, "token other", [false, false]),
    ] {
        let runs = ["listed", "unlisted"].map(|script| {
            let run =
                BucketRequest::Run(call(script, HttpRequest::default()), Credential::new(secret));
            matches!(leader.evaluate(&leader.request(run, None)).output, Output::Read(Ok(_)))
        });
        assert_eq!(runs, allowed, "{logged_as}");
        let name =
            authority::identify(&mut leader.read(), &Credential::new(secret)).unwrap().unwrap();
        assert!(name.starts_with(logged_as), "{name}");
    }
    assert_eq!(authority::identify(&mut leader.read(), &Credential::new("wrong")), Ok(None));
    assert_eq!(authority::bucket_name(&leader.read()).as_deref(), Some("b"));
}
