//! Address rules are tested without I/O, and connections only with an injected resolver and a receiver on loopback.

use std::io::{Read, Write};
use std::net::TcpListener;

use kvdb_engine::outbound::endpoint::EndpointConfig;
use kvdb_engine::outbound::request::{Request, RequestSpec};
use serde_json::json;

use super::*;

fn allowed(text: &str) -> Allowed {
    Allowed::parse(&text.split_terminator(',').map(str::to_owned).collect::<Vec<_>>()).unwrap()
}

#[test]
fn public_excludes_internal_addresses_in_every_spelling() {
    let internal = "0.0.0.0 10.1.2.3 100.64.0.1 127.0.0.1 169.254.169.254 168.63.129.16 172.31.255.255 192.0.0.192 192.168.0.1 198.18.0.1 \
        224.0.0.1 255.255.255.255 :: ::1 ::10.0.0.1 ::ffff:127.0.0.1 ::ffff:0:10.0.0.1 64:ff9b::a9fe:a9fe 64:ff9b:1::1 2002:7f00:1:: 2001::1 \
        fd00:ec2::254 fe80::1 fec0::1 ff02::1";
    let public = "1.1.1.1 100.128.0.1 172.32.0.1 223.255.255.255 ::ffff:8.8.8.8 64:ff9b::808:808 2606:4700::1 2001:4860::1";
    for (addresses, expected) in [(internal, false), (public, true)] {
        for address in addresses.split(' ').map(|address| address.parse().unwrap()) {
            assert_eq!(allowed("public").check(address).is_ok(), expected, "{address}");
            assert!(allowed("").check(address).is_err());
        }
    }
    let check = |address: &str| allowed("10.1.0.0/16,::1").check(address.parse().unwrap()).is_ok();
    assert_eq!(
        ["10.1.9.9", "::ffff:10.1.0.1", "::1", "10.2.0.1", "1.1.1.1"].map(check),
        [true, true, true, false, false]
    );
    for wrong in ["example.com", "10.1.0.1/16", "all"] {
        assert!(Allowed::parse(&[wrong.to_owned()]).is_err());
    }
}

#[test]
fn a_path_stays_below_the_endpoint() {
    for (base, path, expected) in [
        ("https://a.test/v1/", "/charges?a=1", "https://a.test/v1/charges?a=1"),
        ("https://a.test/hook?token=t", "?a=1", "https://a.test/hook?token=t&a=1"),
        ("https://a.test/hook/", "", "https://a.test/hook/"),
        ("https://a.test", "//b.test/", "https://a.test//b.test/"),
    ] {
        let endpoint: EndpointConfig = serde_json::from_value(json!({"url": base})).unwrap();
        let request = Request { path: path.to_owned(), ..RequestSpec::default().build().unwrap() };
        assert_eq!(OutboundEndpoint::from(endpoint).url_of(&request).unwrap().as_str(), expected);
    }
}

/// Responds to each connection with the same bytes. Returns its port and the requests.
fn receiver(response: String) -> (u16, std::sync::mpsc::Receiver<String>) {
    let (listener, (sender, requests)) =
        (TcpListener::bind("127.0.0.1:0").unwrap(), std::sync::mpsc::channel());
    let port = listener.local_addr().unwrap().port();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let mut request = [0; 4096];
            let read = stream.read(&mut request).unwrap();
            sender.send(String::from_utf8_lossy(&request[..read]).into_owned()).unwrap();
            let _ = stream.write_all(response.as_bytes());
        }
    });
    (port, requests)
}

async fn attempt(allow: &str, url: &str, members: &[String]) -> Response {
    attempt_by(async |outbound, attempt| outbound.send(attempt).await, allow, url, members).await
}

async fn attempt_by(
    request: impl AsyncFn(&Outbound, &Attempt<'_>) -> Response,
    allow: &str,
    url: &str,
    members: &[String],
) -> Response {
    let resolver: Resolver = Arc::new(|_| async { Ok(vec![[127, 0, 0, 1].into()]) }.boxed());
    let endpoint: EndpointConfig = serde_json::from_value(json!({"url": url})).unwrap();
    let send: Send = serde_json::from_value(
        json!({"endpoint": "e", "request": RequestSpec::default().build().unwrap(), "key": "k"}),
    )
    .unwrap();
    let attempt = Attempt {
        bucket: BucketId(1),
        cause: None,
        send: &send,
        endpoint: &endpoint.into(),
        now: 0,
        timeout: Duration::from_secs(20),
        members: members.to_vec(),
    };
    request(&Outbound::new(allowed(allow), resolver).unwrap(), &attempt).await
}

#[tokio::test]
async fn only_an_allowed_address_gets_a_connection() {
    let (port, requests) =
        receiver("HTTP/1.1 307 Moved\r\nlocation: /next\r\ncontent-length: 0\r\n\r\n".to_owned());
    for host in ["name.test", "127.0.0.1", "0x7f.1", "2130706433", "[::ffff:127.0.0.1]"] {
        let url = format!("http://{host}:{port}/private-token");
        for (allow, members, why) in [
            ("", vec![], "are off"),
            ("public,127.0.0.2", vec![], "--outbound-allow"),
            ("127.0.0.0/8", vec![format!("http://member.test:{port}")], "a node of this cluster"),
        ] {
            let Response { status, error, .. } = attempt(allow, &url, &members).await;
            assert!(
                status == 0
                    && error
                        .as_ref()
                        .is_some_and(|error| error.contains(why) && !error.contains("token")),
                "{host}: {error:?}"
            );
        }
    }
    assert_eq!(requests.try_iter().count(), 0);
    assert_eq!(
        attempt("127.0.0.1", &format!("http://name.test:{port}/a"), &["127.0.0.1:1".to_owned()])
            .await
            .status,
        307
    );
    let requests: Vec<_> = requests.try_iter().collect();
    assert!(
        matches!(&requests[..], [only] if only.starts_with("POST /a ") && only.contains("idempotency-key: k\r\n")),
        "{requests:?}"
    );
}

#[tokio::test]
async fn a_long_or_broken_body_keeps_its_status_unless_a_fetch_lacks_it() {
    for sent in [3, 200_000] {
        let (port, _requests) = receiver(format!(
            "HTTP/1.1 201 Created\r\ncontent-length: 200000\r\n\r\n{}",
            "x".repeat(sent)
        ));
        let url = format!("http://name.test:{port}");
        let Response { status, body, truncated, .. } = attempt("127.0.0.1", &url, &[]).await;
        assert_eq!((status, truncated, body.len()), (201, true, sent.min(64 << 10)));
        let fetched =
            attempt_by(async |outbound, it| outbound.fetch(it).await, "127.0.0.1", &url, &[]).await;
        assert_eq!(fetched.status, if sent == 3 { 0 } else { 201 }, "{:?}", fetched.error);
    }
}

#[tokio::test]
async fn an_empty_post_has_a_length_and_an_unusual_response_is_accepted() {
    let many: String = (0..120).map(|number| format!("x-{number}: 1\r\n")).collect();
    for headers in [&*many, "x-a: a\r\n b\r\n", "x-a : a\r\n"] {
        let (port, requests) =
            receiver(format!("HTTP/1.1 200 OK\r\n{headers}content-length: 0\r\n\r\n"));
        let response = attempt("127.0.0.1", &format!("http://name.test:{port}"), &[]).await;
        assert_eq!((response.status, response.error), (200, None), "{headers}");
        let request = requests.recv().unwrap();
        assert!(
            request.contains("content-length: 0\r\n")
                && request.contains("accept-encoding: identity"),
            "{request}"
        );
    }
}

#[test]
fn a_member_is_recognized_behind_nat64() {
    let guard = Guard {
        names: Arc::default(),
        allowed: allowed("192.0.2.0/24").into(),
        members: vec![[192, 0, 2, 7].into()],
    };
    assert!(guard.check("64:ff9b::c000:207".parse().unwrap()).unwrap_err().contains("a node"));
    assert!(guard.check("64:ff9b::c000:208".parse().unwrap()).is_ok());
}

#[tokio::test]
async fn abandoned_lookups_of_one_name_take_few_threads_and_delay_no_other() {
    let (begun, lookups) = std::sync::mpsc::channel();
    let (release, released) = std::sync::mpsc::channel::<()>();
    let released = Mutex::new(released);
    let resolver = limited_resolver(move |host| {
        begun.send(host.to_owned()).unwrap();
        let _ = (host == "slow").then(|| released.lock().recv());
        Ok(Vec::new())
    });
    for _ in 0..2 * LOOKUPS_MAX {
        assert!(resolver("slow".to_owned()).now_or_never().is_none());
        tokio::task::yield_now().await;
    }
    resolver("quick".to_owned()).await.unwrap();
    drop((release, resolver));
    assert_eq!(lookups.iter().filter(|host| host == "slow").count(), NAME_LOOKUPS_MAX);
}

#[tokio::test]
async fn a_name_whose_lookups_hang_takes_two_threads_and_blocks_no_other() {
    let (begun, mut lookups) = tokio::sync::mpsc::unbounded_channel();
    let (release, released) = std::sync::mpsc::channel::<()>();
    let released = Mutex::new(released);
    let resolver = limited_resolver(move |host| {
        begun.send(host.to_owned()).unwrap();
        if host == "hangs" {
            released.lock().recv().unwrap_err();
        }
        Ok(Vec::new())
    });
    for _ in 0..NAME_LOOKUPS_MAX {
        // The caller gives up, and the thread stays blocked.
        let abandoned = tokio::spawn(resolver("hangs".to_owned()));
        assert_eq!(lookups.recv().await.unwrap(), "hangs");
        abandoned.abort();
        abandoned.await.unwrap_err();
    }
    let mut waiting = resolver("hangs".to_owned());
    assert!((&mut waiting).now_or_never().is_none());
    for _ in 0..20 {
        resolver("other".to_owned()).await.unwrap();
        assert_eq!(lookups.recv().await.unwrap(), "other");
    }
    drop(release);
    waiting.await.unwrap();
}

#[tokio::test]
async fn a_bucket_at_its_share_of_connections_does_not_delay_another() {
    let (port, _requests) = receiver("HTTP/1.1 204 No Content\r\n\r\n".to_owned());
    let send = async |_: &Outbound, attempt: &Attempt<'_>| {
        let resolver: Resolver = Arc::new(|_| async { Ok(Vec::new()) }.boxed());
        let outbound =
            Outbound::new(allowed("127.0.0.1"), resolver).unwrap().with_connections_max(4);
        let other = Attempt { bucket: BucketId(2), members: Vec::new(), ..*attempt };
        // These are polled only once, so they keep their places.
        let mut stuck = [(); 9].map(|()| Box::pin(outbound.send(attempt)));
        assert!(stuck.iter_mut().all(|sending| sending.now_or_never().is_none()));
        assert_eq!(outbound.connections.available_permits(), 1);
        let mut sending = Box::pin(outbound.send(&other));
        assert!((&mut sending).now_or_never().is_none());
        assert_eq!(outbound.connections.available_permits(), 0);
        drop(stuck);
        sending.await
    };
    assert_eq!(attempt_by(send, "", &format!("http://127.0.0.1:{port}"), &[]).await.status, 204);
}

#[tokio::test(start_paused = true)]
async fn the_guard_knows_a_members_new_address_however_slow_its_lookup_is() {
    let lookups = Mutex::new([(0, Some(1)), (9, Some(2)), (9, None)].into_iter());
    let resolver: Resolver = Arc::new(move |_| {
        let (seconds, last) = lookups.lock().next().unwrap();
        let found = last.map(|last| vec![[192, 0, 2, last].into()]).ok_or(io::Error::other("down"));
        tokio::time::sleep(Duration::from_secs(seconds)).map(|()| found).boxed()
    });
    let guard = Outbound::new(allowed("public"), resolver).unwrap().guard;
    for expected in ["[192.0.2.1]", "[192.0.2.2]", "[192.0.2.2, 127.0.0.1]"] {
        assert_eq!(format!("{:?}", guard.member_addresses("member.test").await), expected);
    }
}
