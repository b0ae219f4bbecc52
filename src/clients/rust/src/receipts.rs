//! Notices scripts that were given the receipt of a running job, so that a worker does not acknowledge a refused one.
//!
//! The jobs are those of all clients, because a handler may call its script with another.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use memchr::memmem;

use crate::error::Result;
use crate::paths;
use crate::transport::{Request, Response};

static RUNNING: Mutex<Vec<Arc<Outcome>>> = Mutex::new(Vec::new());

/// The result of the last script call with a job's receipt.
struct Outcome {
    receipt: String,
    refusal: Mutex<Option<String>>,
}

impl Outcome {
    /// The job's ID may be escaped in a request. The rest is unique too, and has only digits and dashes, which a
    /// form encodes.
    fn is_named_by(&self, request: &Request) -> bool {
        let stamp = self.receipt.rsplit('.').next().unwrap_or_default();
        [stamp, &paths::parameter(stamp.as_bytes())].iter().any(|text| {
            request.path_and_query.contains(text)
                || memmem::find(&request.body, text.as_bytes()).is_some()
        })
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A job whose script calls are observed until this is dropped.
pub(crate) struct Observed(Arc<Outcome>);

impl Observed {
    pub(crate) fn new(receipt: &str) -> Self {
        let outcome = Arc::new(Outcome { receipt: receipt.to_owned(), refusal: Mutex::new(None) });
        lock(&RUNNING).push(Arc::clone(&outcome));
        Observed(outcome)
    }

    /// The reason why the last call with the receipt was not applied.
    pub(crate) fn refusal(&self) -> Option<String> {
        lock(&self.0.refusal).clone()
    }
}

impl Drop for Observed {
    fn drop(&mut self) {
        lock(&RUNNING).retain(|other| !Arc::ptr_eq(other, &self.0));
    }
}

/// Awaits the call of a script, and notes its result for the jobs whose receipts it has.
pub(crate) async fn observe(
    request: &Request,
    call: impl Future<Output = Result<Response>>,
) -> Result<Response> {
    let mut outcomes = lock(&RUNNING).clone();
    outcomes.retain(|outcome| outcome.is_named_by(request));
    if outcomes.is_empty() {
        return call.await;
    }
    let note = |refusal: Option<String>| {
        outcomes.iter().for_each(|own| lock(&own.refusal).clone_from(&refusal))
    };
    note(Some("the handler did not wait for the script that has the job's receipt".to_owned()));
    let result = call.await;
    note(match &result {
        Ok(response) => response.refusal().map(|error| error.to_string()),
        Err(error) => Some(error.to_string()),
    });
    result
}

/// Notes that the handler has decided about its job itself.
pub(crate) fn note_settled(receipt: &str) {
    for outcome in lock(&RUNNING).iter().filter(|outcome| outcome.receipt == receipt) {
        *lock(&outcome.refusal) = None;
    }
}
