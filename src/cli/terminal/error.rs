//! A command that failed: its exit code, its message, and advice.

use std::fmt;

use kvdb_engine::api::{Applied, ErrorReason};
use kvdb_replica::tls::Fault;
use kvdb_rows::error::Error;

use crate::cli::client::ClientError;

/// The reason why a command failed.
#[derive(Debug)]
pub(crate) enum CliError {
    /// The command line is wrong.
    Usage(String),
    /// Anything else that happened on this machine.
    Other(String),
    /// Some of many calls may have run or not.
    Unknown(String),
    /// The cluster takes no writes, for this reason.
    NoWrites(String),
    /// The request to the node failed.
    Client(ClientError),
    /// Nobody reads standard output any more, as behind `| head`: there is nothing left to do.
    Closed,
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> Self {
        CliError::Client(error)
    }
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        CliError::Other(match error {
            // The text names the place.
            Error::Io(text) => text,
            error => error.to_string(),
        })
    }
}

impl CliError {
    /// Returns true if the same request may succeed in a moment, and has done nothing so far.
    pub(crate) fn is_retryable(&self) -> bool {
        match self {
            CliError::Client(error) => error.is_retryable(),
            other => matches!(other, CliError::NoWrites(_)),
        }
    }

    /// Returns true if a write may or may not have happened.
    pub(crate) fn is_unknown(&self) -> bool {
        match self {
            CliError::Client(error) => error.applied() == Some(Applied::Unknown),
            other => matches!(other, CliError::Unknown(_)),
        }
    }

    /// For requests that write nothing although they are no GET: a lost response leaves no outcome unknown.
    pub(crate) fn before_any_write(self) -> Self {
        match self {
            CliError::Client(ref error) if self.is_unknown() => {
                CliError::NoWrites(error.to_string())
            }
            other => other,
        }
    }

    /// The exit code of the process.
    pub(crate) fn code(&self) -> u8 {
        match self {
            CliError::Closed => 0,
            CliError::Usage(_) | CliError::Client(ClientError::Invalid(_)) => 2,
            _ if self.is_retryable() => 3,
            _ if self.is_unknown() => 4,
            _ => 1,
        }
    }
}

impl fmt::Display for CliError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CliError::Usage(message) | CliError::Other(message) | CliError::Unknown(message) => {
                f.write_str(message)
            }
            CliError::NoWrites(why) => write!(f, "nothing can be written: {why}"),
            CliError::Client(error) => match advice(error) {
                "" => write!(f, "{error}"),
                advice => write!(f, "{error}. {advice}"),
            },
            CliError::Closed => f.write_str("nobody reads the output"),
        }
    }
}

/// A sentence that says what the user can do.
fn advice(error: &ClientError) -> &'static str {
    match error {
        ClientError::Unreachable { tls: Some(fault), .. } => match fault {
            Fault::UnknownCa => "Name the CA with --ca FILE (KVDB_CA)",
            Fault::NoTls => "Write http:// instead of https://",
            Fault::NoCertificate => {
                "Show one with --cert and --cert-key (KVDB_CERT, KVDB_CERT_KEY)"
            }
            Fault::Other => "",
        },
        ClientError::Unreachable { from_proxy: true, .. } => {
            "Check that the proxy can reach a node"
        }
        ClientError::Unreachable { tls: None, .. } => {
            "Start a node with `kvdb start --data DIR`, or name a running one with --url (KVDB_URL)"
        }
        _ if error.applied() == Some(Applied::Unknown) => UNKNOWN,
        _ if error.is_retryable() => {
            "Nothing was done. `kvdb status` shows lasting causes; otherwise try again in a moment, or at another node"
        }
        _ if error.is_unknown_route() => {
            "Check that --url names a node and not a bound host, and that no node is older than this command"
        }
        // The message names the role that is missing.
        ClientError::Refused { reason: Some(ErrorReason::RoleMissing), .. } => "",
        ClientError::Refused { code, .. } => match code.as_str() {
            "bucket_not_found" => "Create it with `kvdb bucket create --id NAME`",
            "script_not_found" => "Upload it with `kvdb script put BUCKET NAME FILE`",
            "script_version_not_found" => {
                "`kvdb script versions BUCKET NAME` lists those there are"
            }
            "token_not_found" => "`kvdb token list BUCKET` lists the valid ones",
            // No credential helps with some causes, such as a read-only script.
            "forbidden" => {
                "If a permission is missing, use a credential that has it, such as the bucket's secret key with --key (KVDB_KEY), or for the cluster --admin-key (KVDB_ADMIN_KEY)"
            }
            "unauthorized" => {
                "A bucket opens with its own key, --key (KVDB_KEY); the cluster with --admin-key (KVDB_ADMIN_KEY)"
            }
            _ => "",
        },
        ClientError::Malformed { .. } => "Is the server at this URL a KVdb node?",
        ClientError::Invalid(_) | ClientError::Broken { .. } => "",
    }
}

const UNKNOWN: &str = "The write may or may not have happened: read before you repeat it";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_failure_has_its_exit_code() {
        let refused = |code: &str| {
            CliError::Client(ClientError::Refused {
                status: 0,
                code: code.to_owned(),
                reason: None,
                message: String::new(),
                applied: Applied::No,
            })
        };
        assert_eq!(refused("key_not_found").code(), 1);
        assert_eq!(refused("no_leader").code(), 3);
        assert_eq!(refused("outcome_unknown").code(), 4);
        assert_eq!(CliError::Usage(String::new()).code(), 2);
        let (url, cause) = ("http://a".to_owned(), "refused".to_owned());
        let unreachable =
            CliError::Client(ClientError::Unreachable { url, cause, tls: None, from_proxy: false });
        assert_eq!(unreachable.code(), 3);
        assert!(unreachable.to_string().contains("kvdb start --data DIR"));
        let (url, cause, tls) = ("https://a".to_owned(), String::new(), Some(Fault::UnknownCa));
        let untrusted =
            CliError::Client(ClientError::Unreachable { url, cause, tls, from_proxy: false });
        assert!(untrusted.to_string().contains("--ca FILE"));
    }
}
