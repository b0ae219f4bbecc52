//! Calls of scripts.

use bytes::Bytes;
use http::Method;
use http::header::CONTENT_TYPE;

use crate::client::Bucket;
use crate::codes::Applied;
use crate::error::{ClientError, Result};
use crate::paths;
use crate::receipts::observe;
use crate::transport::{Request, Response, text};

/// The node would act on these parameters of a query itself.
const RESERVED: [&str; 4] = ["key", "access_token", "rollback", "format"];

impl Bucket {
    /// Runs a script with arguments. Any status that the script chooses is a response, and not an error.
    /// [`Response::check`] turns a refusal into one. Pass a list or an object as JSON text.
    pub async fn run(&self, script: &str, args: &[(&str, &str)]) -> Result<Response> {
        self.post_form(self.script_request(script, "")?, args).await
    }

    /// Like [`Bucket::run`], but a read-only script runs on the node that is asked. Any other ignores the options.
    pub async fn run_with_options(
        &self,
        script: &str,
        args: &[(&str, &str)],
        options: &crate::keys::ReadOptions,
    ) -> Result<Response> {
        self.post_form(self.script_request(script, &options.query())?, args).await
    }

    async fn post_form(&self, request: Request, args: &[(&str, &str)]) -> Result<Response> {
        let request = Request { body: pairs(args).into(), ..request };
        let request = request.header(CONTENT_TYPE, "application/x-www-form-urlencoded")?;
        observe(&request, self.transport.call_script(&request, true)).await
    }

    /// Like [`Bucket::run`], with a body of a media type. The script finds it in `kvdb.req.body`.
    pub async fn run_with_body(
        &self,
        script: &str,
        args: &[(&str, &str)],
        content_type: &str,
        body: impl Into<Bytes>,
    ) -> Result<Response> {
        if let Some((name, _)) = args.iter().find(|(name, _)| RESERVED.contains(name)) {
            let rule = format!("with a body, the parameter `{name}` is reserved: rename it");
            return Err(ClientError::Invalid(rule));
        }
        let query = format!("?{}", pairs(args));
        let request = Request { body: body.into(), ..self.script_request(script, &query)? };
        let request = request.header(CONTENT_TYPE, content_type)?;
        observe(&request, self.transport.call_script(&request, true)).await
    }

    fn script_request(&self, script: &str, query: &str) -> Result<Request> {
        // That path is the one of batches.
        if script.is_empty() {
            return Err(ClientError::Invalid("the name of a script cannot be empty".to_owned()));
        }
        let parts: Vec<_> = script.split('/').map(|part| paths::segment(part.as_bytes())).collect();
        self.request(Method::POST, &format!("/scripts/{}{query}", parts.join("/")))
    }
}

impl Response {
    /// Fails unless the script's call was applied. The error has the script's status and text, and no code.
    pub fn check(self) -> Result<Self> {
        self.refusal().map_or(Ok(self), Err)
    }

    pub(crate) fn refusal(&self) -> Option<ClientError> {
        let applied = text(&self.headers, paths::APPLIED).map_or(Applied::Unknown, Applied::parse);
        if applied == Applied::Yes {
            return None;
        }
        let status = self.status.as_u16();
        let message = match self.body.is_empty() {
            true => format!("status {status}"),
            false => String::from_utf8_lossy(&self.body).chars().take(1000).collect(),
        };
        Some(ClientError::Refused { status, code: String::new(), reason: None, message, applied })
    }
}

fn pairs(args: &[(&str, &str)]) -> String {
    let pairs: Vec<_> = args.iter().map(|(name, value)| paths::pair(name, value)).collect();
    pairs.join("&")
}
