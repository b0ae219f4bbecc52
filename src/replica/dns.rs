//! Resolves host names apart from connecting, so that a slow resolver fails no connection.
//!
//! Each use of a name refreshes it, so a changed address is found as soon as the resolver has it. If that lookup is slow or fails,
//! the caller gets the last good addresses. A lookup runs to its end even if its callers have timed out.
//!
//! Peers authenticate each other and must fail over quickly, so they hardly wait. A request carries a credential, so it waits longer,
//! and never uses the address of a deleted name.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, timeout, timeout_at};

/// A peer's connection waits this long for a refresh before it takes the old addresses.
const REFRESH_WAIT: Duration = Duration::from_millis(50);
/// The same for a request, as RFC 8767 suggests, and the age up to which it uses old addresses.
pub const REQUEST_WAIT: Duration = Duration::from_millis(1800);
const REQUEST_AGE_MAX: Duration = Duration::from_secs(60);
/// A caller without old addresses waits this long. The system's resolver tries another server after 5 s.
const LOOKUP_WAIT: Duration = Duration::from_secs(30);
/// A lookup that takes longer than this is reported, for [`REPORT_TIME`] or until a faster one.
const SLOW: Duration = Duration::from_secs(1);
const REPORT_TIME: Duration = Duration::from_secs(60);
/// With more names than this, the one that was used longest ago is forgotten.
const NAMES_MAX: usize = 1024;

/// Finds the addresses of a host name. Tests inject their own.
pub type Resolver =
    Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<Vec<IpAddr>>> + Send + Sync>;

/// The names that one kind of connection has used.
pub struct Names {
    resolver: Resolver,
    is_for_requests: bool,
    known: Mutex<HashMap<String, watch::Sender<Name>>>,
}

#[derive(Default)]
struct Name {
    /// The last good addresses, and the time of their lookup.
    good: Option<(Vec<IpAddr>, Instant)>,
    error: Option<String>,
    /// True from an answer that the name has no address until the next good lookup.
    is_deleted: bool,
    /// The start of the newest lookup.
    begun: Option<Instant>,
    is_running: bool,
    was_slow: bool,
}

impl Default for Names {
    /// The names of peers. It keeps their addresses for as long as the system's resolver fails.
    fn default() -> Self {
        Names { is_for_requests: false, ..Names::for_requests(system_resolver()) }
    }
}

/// The operating system's resolver.
pub fn system_resolver() -> Resolver {
    let lookup = async |host: String| {
        Ok(tokio::net::lookup_host((host, 0)).await?.map(|own| own.ip()).collect())
    };
    Arc::new(move |host| lookup(host).boxed())
}

/// Returns true if a resolver has answered that a name has no address. Only the text has the code of glibc, musl or macOS.
fn is_no_such_name(error: &str) -> bool {
    [
        "not known",
        "No address associated",
        "does not resolve",
        "no usable address",
        "has no address",
    ]
    .iter()
    .any(|text| error.contains(text))
}

impl Names {
    /// The names to which requests are sent.
    pub fn for_requests(resolver: Resolver) -> Self {
        Names { resolver, is_for_requests: true, known: Mutex::default() }
    }

    /// Returns the addresses of a host, which may be an IP address itself.
    pub async fn resolve(&self, host: &str, port: u16) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = host.trim_matches(['[', ']']).parse() {
            return Ok(vec![SocketAddr::new(address, port)]);
        }
        let usable = |name: &Name| {
            name.good.clone().filter(|(_, at)| {
                !self.is_for_requests || (at.elapsed() <= REQUEST_AGE_MAX && !name.is_deleted)
            })
        };
        let mut name = self.refresh(host);
        let (has_old, was_slow, begun) = {
            let name = name.borrow();
            (usable(&name).is_some(), name.was_slow, name.begun)
        };
        let has_ended = |name: &Name| !name.is_running || name.begun != begun;
        if let Some(begun) = begun.filter(|_| has_old && (self.is_for_requests || !was_slow)) {
            let wait = if self.is_for_requests { REQUEST_WAIT } else { REFRESH_WAIT };
            _ = timeout_at(begun + wait, name.wait_for(has_ended)).await;
        }
        // The old addresses may have expired during that wait.
        if usable(&name.borrow()).is_none() {
            _ = timeout(LOOKUP_WAIT, name.wait_for(has_ended)).await;
        }
        let name = name.borrow();
        let failed =
            || io::Error::other(name.error.as_deref().unwrap_or("the DNS lookup timed out"));
        let (addresses, _) = usable(&name).ok_or_else(failed)?;
        Ok(addresses.into_iter().map(|address| SocketAddr::new(address, port)).collect())
    }

    /// Does the same for `HOST:PORT`.
    pub async fn resolve_address(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
        self.resolve(host, port.parse().map_err(|_| io::Error::other("the address has no port"))?)
            .await
    }

    /// Notes a request that may use an open connection. The next connection then has recent addresses to fall back on.
    pub fn keep_fresh(&self, host: &str) {
        let begun = self.known.lock().get(host).and_then(|name| name.borrow().begun);
        if begun.is_some_and(|begun| begun.elapsed() > REQUEST_AGE_MAX / 3) {
            self.refresh(host);
        }
    }

    /// Returns true if a name has been resolved.
    pub fn knows(&self, host: &str) -> bool {
        self.known.lock().get(host).is_some_and(|name| name.borrow().good.is_some())
    }

    /// Waits for a whole lookup. Returns the last good addresses, however old they are, and true if they are of that lookup.
    pub async fn look_up(&self, host: &str) -> (Vec<IpAddr>, bool) {
        let mut name = self.refresh(host);
        let begun = name.borrow().begun;
        _ = name.wait_for(|name| !name.is_running || name.begun != begun).await;
        let name = name.borrow();
        (name.good.clone().map(|(found, _)| found).unwrap_or_default(), name.error.is_none())
    }

    /// Returns the first name in recent use whose last lookup has failed, with the error.
    pub fn failure(&self) -> Option<(String, String)> {
        let failure = |(host, name): (&String, &watch::Sender<Name>)| {
            let name = name.borrow();
            Some((
                host.clone(),
                name.error
                    .clone()
                    .filter(|_| name.begun.is_some_and(|at| at.elapsed() < REPORT_TIME))?,
            ))
        };
        self.known.lock().iter().filter_map(failure).min()
    }

    /// Returns true if the last lookup of a name in recent use was slow.
    pub fn is_slow(&self) -> bool {
        self.known.lock().values().any(|name| {
            let name = name.borrow();
            let age = name.begun.map(|begun| begun.elapsed()).unwrap_or_default();
            (name.is_running && age > SLOW) || (name.was_slow && age < REPORT_TIME)
        })
    }

    /// Starts a lookup, unless one is running.
    fn refresh(&self, host: &str) -> watch::Receiver<Name> {
        let mut known = self.known.lock();
        if known.len() >= NAMES_MAX && !known.contains_key(host) {
            let oldest = known.values().filter_map(|name| name.borrow().begun).min();
            known.retain(|_, name| name.borrow().begun > oldest);
        }
        let name = known.entry(host.to_owned()).or_default().clone();
        let changes = name.subscribe();
        if !changes.borrow().is_running {
            let (lookup, begun) = ((self.resolver)(host.to_owned()), Instant::now());
            name.send_modify(|name| (name.is_running, name.begun) = (true, Some(begun)));
            tokio::spawn(timeout(2 * LOOKUP_WAIT, lookup).map(move |found| {
                name.send_modify(|name| {
                    name.finish(found.unwrap_or_else(|late| Err(late.into())), begun)
                });
            }));
        }
        changes
    }
}

impl Name {
    fn finish(&mut self, found: io::Result<Vec<IpAddr>>, begun: Instant) {
        (self.is_running, self.was_slow) = (false, begun.elapsed() > SLOW);
        match found {
            Ok(addresses) if addresses.is_empty() => {
                self.error = Some("the name has no address".to_owned())
            }
            Ok(addresses) => (self.good, self.error) = (Some((addresses, Instant::now())), None),
            Err(error) => self.error = Some(error.to_string()),
        }
        self.is_deleted =
            self.error.as_deref().is_some_and(|error| self.is_deleted || is_no_such_name(error));
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Each lookup takes the next entry: its seconds, and the last bytes of its addresses, or `None` to fail.
    fn names(lookups: &'static [(u32, Option<&[u8]>)]) -> Names {
        let lookups = Mutex::new(lookups.iter());
        let resolver = move |_| {
            let (seconds, found) = lookups.lock().next().expect("no further lookup");
            let found =
                found.map(|found| found.iter().map(|last| [192, 0, 2, *last].into()).collect());
            sleep(*seconds * SECOND).map(|()| found.ok_or(io::Error::other("unknown"))).boxed()
        };
        Names { is_for_requests: false, ..Names::for_requests(Arc::new(resolver)) }
    }

    async fn connect(names: &Names) -> String {
        match timeout(2 * REFRESH_WAIT, names.resolve_address("host:1")).await {
            Ok(found) => {
                found.map_or_else(|error| error.to_string(), |found| found[0].ip().to_string())
            }
            Err(_) => "timeout".to_owned(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_lookups_outlast_their_callers_and_still_find_a_new_address() {
        let names = names(&[(5, Some(&[1])), (5, Some(&[2])), (0, Some(&[2]))]);
        for expected in ["timeout", "192.0.2.1"] {
            assert_eq!([connect(&names).await, connect(&names).await], [expected; 2]);
            sleep(6 * SECOND).await;
            assert!(names.is_slow());
        }
        assert_eq!(connect(&names).await, "192.0.2.2");
        sleep(SECOND).await;
        assert!(!names.is_slow());
    }

    #[tokio::test(start_paused = true)]
    async fn a_failure_is_not_cached_and_replaces_no_recent_address() {
        let names = names(&[
            (0, None),
            (0, Some(&[1])),
            (0, None),
            (0, Some(&[])),
            (0, Some(&[2])),
            (9, None),
            (0, None),
        ]);
        for expected in ["unknown", "192.0.2.1", "192.0.2.1", "192.0.2.1", "192.0.2.2", "192.0.2.2"]
        {
            assert_eq!(connect(&names).await, expected);
        }
        sleep(61 * SECOND).await;
        assert_eq!(
            (connect(&names).await, names.failure()),
            ("192.0.2.2".into(), Some(("host".into(), "unknown".into())))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_keeps_waiting_if_its_old_address_expires_meanwhile() {
        let names = Names { is_for_requests: true, ..names(&[(0, Some(&[1])), (3, Some(&[2]))]) };
        names.resolve("host", 1).await.unwrap();
        sleep(59 * SECOND).await;
        assert_eq!(names.resolve("host", 1).await.unwrap()[0].to_string(), "192.0.2.2:1");
    }

    #[tokio::test(start_paused = true)]
    async fn a_name_in_use_has_an_address_when_lookups_begin_to_fail() {
        let lookups =
            names(&[(0, Some(&[1])), (0, Some(&[1])), (0, Some(&[1])), (0, Some(&[2])), (0, None)]);
        let names = Names { is_for_requests: true, ..lookups };
        names.resolve("host", 1).await.unwrap();
        for _ in 0..65 {
            names.keep_fresh("host");
            sleep(SECOND).await;
        }
        assert_eq!(connect(&names).await, "192.0.2.2");
        assert_eq!(names.failure(), Some(("host".into(), "unknown".into())));
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_waits_for_the_new_address_and_uses_none_that_is_deleted_or_too_old() {
        let lookups: &[(u32, Option<&[u8]>)] = &[
            (0, Some(&[1])),
            (1, Some(&[2])),
            (5, Some(&[3])),
            (1, Some(&[4])),
            (0, Some(&[])),
            (0, None),
            (0, Some(&[5])),
            (0, None),
            (0, None),
        ];
        let (names, mut found) = (Names { is_for_requests: true, ..names(lookups) }, Vec::new());
        for pause in [0, 0, 0, 9, 0, 0, 0, 0, 61] {
            sleep(pause * SECOND).await;
            found.push(
                names
                    .resolve("host", 1)
                    .await
                    .ok()
                    .map(|own| own[0].ip().to_string().replace("192.0.2.", "")),
            );
        }
        assert_eq!(
            found.into_iter().map(Option::unwrap_or_default).collect::<Vec<_>>(),
            ["1", "2", "2", "4", "", "", "5", "5", ""]
        );
    }
}
