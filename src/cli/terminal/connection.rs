//! The options that say which node a command calls, and with which key.

use std::path::PathBuf;

use clap::{Arg, Args};
use kvdb_node::config::Secret;
use kvdb_replica::tls::{ClientFiles, ClientTls};

use super::shell::path_option;
use crate::cli::client::{Client, ClientError, Result};

/// The title of these options in help texts: they stand behind those of the command.
const HEADING: &str = "Connection";

/// The node to call, and the keys to send.
#[derive(Debug, Args)]
pub(crate) struct Connection {
    /// URL of a node, or of several with commas: the first available one is used.
    #[arg(long, global = true, help_heading = HEADING, env = "KVDB_URL", default_value = "http://127.0.0.1:7400")]
    pub(crate) url: String,
    /// Secret key, write key or read key of the bucket, or an access token.
    // The field is not called `key`: clap would take it for the argument KEY of `get` and others.
    #[arg(
        long = "key",
        global = true, help_heading = HEADING,
        env = "KVDB_KEY",
        hide_env_values = true,
        value_name = "KEY"
    )]
    pub(crate) bucket_key: Option<String>,
    /// CAs of the nodes' certificates, in PEM format, for https URLs. Default: those of this machine.
    #[arg(long, global = true, help_heading = HEADING, env = "KVDB_CA", value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
    /// Certificate of this client, in PEM format, if the nodes require one.
    #[arg(long, global = true, help_heading = HEADING, env = "KVDB_CERT", value_name = "FILE")]
    pub(crate) cert: Option<PathBuf>,
    /// Key of that certificate.
    #[arg(long, global = true, help_heading = HEADING, env = "KVDB_CERT_KEY", value_name = "FILE")]
    pub(crate) cert_key: Option<PathBuf>,
    /// Admin key of the cluster, or a token of the cluster.
    // `start` has an option of this name and type too; there, clap leaves this one out.
    #[arg(long, global = true, help_heading = HEADING, env = "KVDB_ADMIN_KEY", hide_env_values = true, value_name = "KEY")]
    pub(crate) admin_key: Option<Secret>,
}

impl Connection {
    /// Returns a client that sends both keys.
    pub(crate) fn client(&self) -> Result<Client> {
        let admin_key = self.admin_key.as_ref().map(|key| key.expose().trim().to_owned());
        let client = Client::with_tls(
            &self.url,
            self.bucket_key.as_ref().map(|key| key.trim().to_owned()),
            admin_key,
            &self.tls()?,
        )?;
        let files = [("--ca", &self.ca), ("--cert", &self.cert), ("--cert-key", &self.cert_key)];
        let options = files.iter().map(|(name, path)| path_option(name, path.as_deref()));
        Ok(client.with_tls_options(options.collect()))
    }

    /// Reads the certificates.
    pub(crate) fn tls(&self) -> Result<ClientTls> {
        let Connection { ca, cert, cert_key, .. } = self;
        let files = ClientFiles { ca: ca.clone(), cert: cert.clone(), key: cert_key.clone() };
        ClientTls::load(&files).map_err(|error| ClientError::Invalid(error.to_string()))
    }
}

/// The options of [`Connection`], for a command that calls no node: its help does not show them, and its subcommands do not
/// inherit them.
pub(crate) fn no_connection() -> Vec<Arg> {
    let connection = Connection::augment_args(clap::Command::new("server"));
    connection.get_arguments().map(|argument| argument.clone().global(false).hide(true)).collect()
}
