//! The calls of one turn share their policy, permissions, scripts and indexes, and yet see each change at once.

use super::*;
use crate::access::token::TokenRequest;
use crate::features::indexes;
use crate::operations::operation::Condition;
use crate::policy::permission::Permission;

/// Changes an input of the next call, whose token it gets, without applying a command.
type Change = fn(&mut Leader, &str);

/// Each change, with a part of the response that shows it.
const CHANGES: &[(Change, &str)] = &[
    (|leader, _| drop(propose(leader, upload("kvdb.print('new')"))), "new"),
    (|leader, _| drop(propose(leader, Operation::DeleteScript { name: name("s") })), "NotFound"),
    (
        |leader, token| {
            drop(propose(
                leader,
                Operation::RevokeToken { id: token.split('.').next().unwrap().to_owned() },
            ))
        },
        "Unauthorized",
    ),
    (|leader, _| leader.now += 60_000, "Unauthorized"),
    (
        |leader, _| {
            patch(leader, PolicyPatch { signing_key: Some("new".to_owned()), ..Default::default() })
        },
        "Unauthorized",
    ),
    (|leader, _| patch(leader, PolicyPatch { max_keys: Some(1), ..Default::default() }), "Quota"),
    (create_index, "indexed"),
];

fn upload(source: &str) -> Operation {
    Operation::PutScript {
        name: name("s"),
        source: source.to_owned(),
        mode: Default::default(),
        condition: Condition::Any,
    }
}

fn patch(leader: &mut Leader, patch: PolicyPatch) {
    propose(leader, Operation::ChangePolicy(patch.into()));
}

fn create_index(leader: &mut Leader, _: &str) {
    let definition = serde_json::from_str(r#"{"prefix":"x:","fields":["a"]}"#).unwrap();
    let create = indexes::Change::Create(indexes::IndexName::parse("i").unwrap(), definition);
    propose(leader, Operation::ChangeIndex(create.into()));
}

fn propose(leader: &mut Leader, operation: Operation) -> String {
    response(leader, BucketRequest::Operation(operation, Credential::new("s"), None))
}

fn response(leader: &mut Leader, kind: BucketRequest) -> String {
    match leader.evaluate(&leader.request(kind, None)).output {
        Output::Wrote(_, Ok(response)) | Output::Read(Ok(response)) => {
            String::from_utf8(response.body.into()).unwrap()
        }
        Output::Wrote(_, Err(failure)) | Output::Read(Err(failure)) => {
            format!("{:?}", failure.error)
        }
        _ => panic!("the request did not finish"),
    }
}

/// Calls a script before and after a change, within one turn.
fn response_after(change: Change) -> String {
    let mut leader = Leader::new();
    leader.operate(upload(
        "kvdb.set(kvdb.uuid(), 1)
        kvdb.print(if pcall(function() kvdb.index('i'):list({}) end) then 'indexed' else 'old')",
    ));
    let request =
        TokenRequest { permissions: Permission::ALL.to_vec(), ttl: 60, ..Default::default() };
    let token = propose(&mut leader, Operation::MintToken(request));
    leader.apply();
    let run = BucketRequest::Run(call("s", HttpRequest::default()), Credential::new(&token));
    assert_eq!(
        [response(&mut leader, run.clone()), response(&mut leader, run.clone())],
        ["old"; 2]
    );
    change(&mut leader, &token);
    response(&mut leader, run)
}

#[test]
fn a_change_counts_from_the_next_call_of_the_same_turn() {
    for (change, expected) in CHANGES {
        let response = response_after(*change);
        assert!(response.contains(expected), "{expected}: {response}");
    }
}
