//! The rule for scripts that list token names. The cluster test `apps::script_tokens` covers every way of calling.

use super::triggers::{push, with_app};
use super::*;

#[test]
fn a_list_needs_cluster_version_8_and_valid_names() {
    let leader = &mut with_app("", &[]);
    let many = format!("tokens = {:?}", Vec::from_iter((0..33).map(|n| n.to_string())));
    for (fields, expected) in [
        ("tokens = []", "version 8"),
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
