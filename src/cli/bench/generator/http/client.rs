//! A client that makes one request for each call.

use super::connection::Connection;
use super::message::{Request, Response};
use crate::cli::bench::generator::plan::Client;

/// Creates the requests of an [`HttpClient`], and checks the answers.
pub trait RequestGenerator {
    /// Fills in the request for a call; its buffers are empty.
    fn next_request(&mut self, serial: u64, request: &mut Request);
    /// Checks the answer to the last request.
    ///
    /// # Errors
    /// A description of what is wrong with the answer.
    fn check_response(&mut self, answer: &Response<'_>) -> Result<(), String>;
}

/// Two closures, for answers that can be checked without the request.
impl<A, C> RequestGenerator for (A, C)
where
    A: FnMut(u64, &mut Request),
    C: FnMut(&Response<'_>) -> Result<(), String>,
{
    fn next_request(&mut self, serial: u64, request: &mut Request) {
        (self.0)(serial, request);
    }

    fn check_response(&mut self, answer: &Response<'_>) -> Result<(), String> {
        (self.1)(answer)
    }
}

/// A client whose calls are one request each.
#[derive(Debug)]
pub struct HttpClient<R> {
    pub(super) connection: Connection,
    request: Request,
    requests: R,
}

impl<R: RequestGenerator> HttpClient<R> {
    /// Creates a client that sends its requests over this connection.
    pub fn new(connection: Connection, requests: R) -> Self {
        HttpClient { connection, request: Request::default(), requests }
    }
}

impl<R: RequestGenerator> Client for HttpClient<R> {
    async fn call(&mut self, serial: u64) -> Result<(), String> {
        self.request.clear();
        self.requests.next_request(serial, &mut self.request);
        let answer = self.connection.call(&self.request).await?;
        self.requests.check_response(&answer)
    }
}
