//! Tickets let a credential survive a redirect.
//!
//! HTTP clients drop `Authorization` when a redirect changes host or port. So the follower sends the credential to the
//! leader over the peer connection. The leader keeps it under a random nonce, which the client brings along in the URL of
//! `Location`. A ticket is valid once, for ten seconds, and only for the same method, path and query. It is never written to
//! disk, and no other node knows it.

use std::collections::HashMap;
use std::time::Duration;

use kvdb_engine::clock::{BootInstant, random_name};
use kvdb_engine::policy::Credential;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::BucketId;
use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};
use tokio::sync::OwnedSemaphorePermit;

use crate::bucket_shares::BucketShares;

/// Time for which a ticket is valid.
const TICKET_TIME: Duration = Duration::from_secs(10);
/// Tickets that may be out at a time. One bucket gets three quarters of them.
const TICKETS_MAX: usize = 100_000;
/// Time between two removals of expired tickets.
const SWEEP_EVERY: Duration = Duration::from_secs(1);

struct Ticket {
    credential: Credential,
    request: Digest,
    issued: BootInstant,
    _share: OwnedSemaphorePermit,
}

/// Identifies a ticket's request. A digest, because paths can be long and hold data that must not stay in memory.
type Digest = [u8; 32];

fn digest(method: &str, path_and_query: &str) -> Digest {
    // No method contains a blank, so two different requests never give the same text.
    Sha256::new()
        .chain_update(method)
        .chain_update(" ")
        .chain_update(path_and_query)
        .finalize()
        .into()
}

/// The valid tickets of this process.
pub(super) struct Tickets(Mutex<Issued>, BucketShares);

impl Default for Tickets {
    fn default() -> Self {
        Tickets(Mutex::default(), BucketShares::new(TICKETS_MAX / 4 * 3))
    }
}

#[derive(Default)]
struct Issued {
    tickets: HashMap<String, Ticket>,
    swept: Option<BootInstant>,
}

impl Issued {
    fn sweep(&mut self, now: BootInstant) {
        if self.swept.is_some_and(|swept| now.duration_since(swept) < SWEEP_EVERY) {
            return;
        }
        self.swept = Some(now);
        self.tickets.retain(|_, ticket| now.duration_since(ticket.issued) < TICKET_TIME);
    }
}

impl Tickets {
    /// Issues a ticket for one request.
    pub(super) fn issue(
        &self,
        bucket: BucketId,
        method: &str,
        path_and_query: &str,
        credential: &Credential,
    ) -> Result<String> {
        let issued = BootInstant::now();
        let request = digest(method, path_and_query);
        let mut issued_tickets = self.0.lock();
        issued_tickets.sweep(issued);
        if issued_tickets.tickets.len() >= TICKETS_MAX {
            return Err(Error::Overloaded(format!("{TICKETS_MAX} redirects are in flight")));
        }
        let _share = self.1.of(bucket).try_acquire_owned().map_err(|_| {
            Error::Overloaded("too many redirects of this bucket were not followed".to_owned())
        })?;
        let nonce = random_name();
        let ticket = Ticket { credential: credential.clone(), request, issued, _share };
        issued_tickets.tickets.insert(nonce.clone(), ticket);
        Ok(nonce)
    }

    /// Takes a ticket and returns its credential, unless it is unknown, used, expired or for another request. The ticket is
    /// gone in any case.
    pub(super) fn take(
        &self,
        nonce: &str,
        method: &str,
        path_and_query: &str,
    ) -> Option<Credential> {
        let mut issued_tickets = self.0.lock();
        let ticket = issued_tickets.tickets.remove(nonce)?;
        let fits = ticket.request == digest(method, path_and_query)
            && ticket.issued.elapsed() < TICKET_TIME;
        fits.then_some(ticket.credential)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_is_good_once_and_for_one_request() {
        let tickets = Tickets::default();
        let key = Credential::new("k");
        let nonce = tickets.issue(BucketId(1), "GET", "/b/scripts/s?a=1", &key).unwrap();
        assert_eq!(tickets.take(&nonce, "GET", "/b/scripts/s?a=1"), Some(key.clone()));
        assert_eq!(tickets.take(&nonce, "GET", "/b/scripts/s?a=1"), None);
        for (method, path) in [("POST", "/b/scripts/s"), ("GET", "/b/scripts/t")] {
            let nonce = tickets.issue(BucketId(1), "GET", "/b/scripts/s", &key).unwrap();
            assert_eq!(tickets.take(&nonce, method, path), None);
            assert_eq!(tickets.take(&nonce, "GET", "/b/scripts/s"), None, "spent by the attempt");
        }
        assert_eq!(tickets.take("unknown", "GET", "/"), None);
    }

    #[test]
    fn expired_tickets_are_removed_now_and_then() {
        let tickets = Tickets::default();
        tickets.issue(BucketId(1), "GET", "/b/scripts/s", &Credential::new("k")).unwrap();
        let mut issued_tickets = tickets.0.lock();
        let swept = issued_tickets.swept.unwrap();
        // Not yet: the last removal was just now.
        issued_tickets.sweep(swept + SWEEP_EVERY / 2);
        assert_eq!((issued_tickets.tickets.len(), issued_tickets.swept), (1, Some(swept)));
        issued_tickets.sweep(swept + SWEEP_EVERY);
        assert_eq!(issued_tickets.tickets.len(), 1, "still good");
        issued_tickets.sweep(swept + TICKET_TIME + SWEEP_EVERY);
        assert_eq!(issued_tickets.tickets.len(), 0);
    }

    #[test]
    fn one_bucket_leaves_tickets_for_others() {
        let tickets = Tickets(Mutex::default(), BucketShares::new(1));
        let issue = |bucket| tickets.issue(BucketId(bucket), "GET", "/", &Credential::NONE);
        let first = issue(1).unwrap();
        assert!(issue(1).is_err() && issue(2).is_ok());
        tickets.take(&first, "GET", "/").unwrap();
        assert!(issue(1).is_ok());
    }
}
