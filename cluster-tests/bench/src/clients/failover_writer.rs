//! Clients that continue to write when a node dies: each attempt is short, and the next one goes to another
//! node.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use kvdb::cli::bench::generator::Client;
use kvdb::cli::bench::generator::http::{Connection, Request, RequestGenerator, Response};

/// Maximum duration of one attempt.
pub const ATTEMPT_MAX: Duration = Duration::from_millis(300);

/// Times of successful writes of all clients in a run.
pub type WriteLog = Rc<RefCell<Vec<Instant>>>;

/// A client that writes.
pub struct FailoverWriter<R> {
    urls: Vec<String>,
    node: usize,
    connection: Option<Connection>,
    request: Request,
    requests: R,
    log: WriteLog,
}

impl<R: RequestGenerator> FailoverWriter<R> {
    /// Creates a writer that starts with this node, modulo the number of nodes.
    pub fn new(urls: Vec<String>, node: usize, requests: R, log: WriteLog) -> Self {
        FailoverWriter { urls, node, connection: None, request: Request::default(), requests, log }
    }

    async fn attempt(&mut self) -> Result<(), String> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            empty => {
                let one = self.urls.get(self.node % self.urls.len()).cloned();
                empty.insert(Connection::new(&Vec::from_iter(one), 0, &[]).await?)
            }
        };
        let answer: Response<'_> = connection.call(&self.request).await?;
        self.requests.check_response(&answer)
    }
}

impl<R: RequestGenerator> Client for FailoverWriter<R> {
    async fn call(&mut self, serial: u64) -> Result<(), String> {
        self.request.clear();
        self.requests.next_request(serial, &mut self.request);
        let tried = tokio::time::timeout(ATTEMPT_MAX, self.attempt()).await;
        let result = tried.unwrap_or_else(|_| Err(format!("no answer within {ATTEMPT_MAX:?}")));
        if result.is_ok() {
            self.log.borrow_mut().push(Instant::now());
        } else {
            self.connection = None;
            self.node += 1;
        }
        result
    }
}
