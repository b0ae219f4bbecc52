//! The rules of retries that the golden scripts cannot express.

use super::*;
use crate::features::triggers::tests::with_app;

/// Calls the script `s` under an idempotency key.
fn run(leader: &mut Leader, key: &str, headers: &[(&str, &str)]) -> Output {
    let headers = headers.iter().map(|(name, value)| ((*name).into(), (*value).into())).collect();
    let request = HttpRequest {
        method: "POST".into(),
        headers,
        body: "event".into(),
        ..HttpRequest::default()
    };
    let key = IdempotencyKey::new(key.as_bytes(), [0; 32], &Credential::new("s"))
        .unwrap()
        .with_headers(&request.headers);
    let request =
        leader.request(BucketRequest::Run(call("s", request), Credential::new("s")), Some(key));
    let output = leader.evaluate(&request).output;
    leader.apply();
    output
}

#[test]
fn a_bucket_with_all_its_records_rejects_new_keys_and_still_replays() {
    let leader = &mut with_app("", &[("s", "kvdb.incr('n')")]);
    let is_new =
        |number: &usize| matches!(run(leader, &number.to_string(), &[]), Output::Wrote(_, Ok(_)));
    assert_eq!((0..30).take_while(is_new).count(), 20);
    assert!(
        matches!(run(leader, "0", &[]), Output::Read(Ok(response)) if response.idempotency_replayed)
    );
}

#[test]
fn of_all_headers_only_basic_authorization_counts_as_a_password() {
    let leader = &mut with_app("", &[("s", "kvdb.incr('n') -- kvdb.password")]);
    let headers =
        [("authorization", "Basic a"), ("authorization", "Bearer a"), ("x-plan", "Basic")];
    let waits = headers.map(|header| {
        let key = format!("{}{}", header.0, header.1.len());
        matches!(run(leader, &key, &[header]), Output::Suspended(Suspension::Digest))
    });
    assert_eq!(waits, [true, false, false]);
}

#[test]
fn a_retry_with_a_fresh_signature_is_confirmed_only_after_its_script_has_checked_that() {
    let check = "local h = kvdb.req.headers
        local is_valid = h['x-signature'] == kvdb.hmac('a', h['x-timestamp'] .. kvdb.req.body)";
    let signed = |time: &str, key: &[u8]| {
        let key = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, key);
        hex::encode(ring::hmac::sign(&key, format!("{time}event").as_bytes()))
    };
    // Each case has the retry's code before and after the check, its signer, and the outcome.
    for (before, after, signer, expected) in [
        ("", "error('paid')", b"a", "200 replayed"),
        ("", "assert(is_valid, 'forged')", b"x", "forged"),
        ("kvdb.abort(409, 'paid')", "", b"a", "already applied"),
        ("kvdb.abort(401, 'closed')", "", b"a", "401"),
        ("", "kvdb.commit() kvdb.respond(401)", b"x", "401"),
    ] {
        let source = format!(
            "local again = kvdb.get('n') if again then {before} end {check} if again then {after} end kvdb.incr('n')"
        );
        let leader = &mut with_app("", &[("s", &source)]);
        let first = run(leader, "k", &[("x-timestamp", "1"), ("x-signature", &signed("1", b"a"))]);
        assert!(matches!(first, Output::Wrote(_, Ok(_))));
        let Output::Read(result) =
            run(leader, "k", &[("x-timestamp", "2"), ("x-signature", &signed("2", signer))])
        else {
            panic!("the retry has written")
        };
        let outcome = match result {
            Ok(response) if response.committed => "committed".to_owned(),
            Ok(response) => format!(
                "{}{}",
                response.status,
                if response.idempotency_replayed { " replayed" } else { "" }
            ),
            Err(failure) => failure.error.to_string(),
        };
        assert!(outcome.contains(expected), "{before} {after}: {outcome}");
    }
}
