//! `kvdb secret`.

use std::io::IsTerminal;

use bytes::Bytes;
use clap::Subcommand;
use kvdb_core::clock::random_bytes;
use kvdb_core::kv::SecretName;
use kvdb_core::kv::jobs::Endpoint;

use crate::cli::client::Client;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, print_lines, read, without_bom};

#[derive(Debug, Subcommand)]
pub(crate) enum Secret {
    /// Set a secret from standard input. Scripts read it with `kvdb.secret`.
    #[command(after_help = "\
Examples:
  kvdb secret set shop JWT_KEY --random --key S
  kvdb secret set shop PAYMENT_KEY --key S <payment-key.txt

A value of one line loses its line end. Secrets are plain text on disk and in backups.")]
    Set {
        /// Name of the bucket.
        bucket: String,
        /// Name of the secret: letters, digits and `_`.
        name: String,
        /// Generate 256 random bits, as hex.
        #[arg(long)]
        random: bool,
    },
    /// List the names of the secrets.
    #[command(after_help = "Examples:\n  kvdb secret list shop --key S")]
    List {
        /// Name of the bucket.
        bucket: String,
    },
    /// Remove a secret.
    #[command(
        alias = "delete",
        after_help = "Examples:\n  kvdb secret remove shop JWT_KEY --key S"
    )]
    Remove {
        /// Name of the bucket.
        bucket: String,
        /// Name of the secret.
        name: String,
    },
}

impl Secret {
    pub(crate) async fn run(self, client: &Client) -> Result<(), CliError> {
        let (bucket, name, random) = match self {
            Secret::List { bucket } => {
                let names = client.secrets(&bucket).await?;
                return print_lines(
                    names.into_iter().map(|name| name + "\n").collect::<String>().as_bytes(),
                );
            }
            Secret::Set { bucket, name, random } => (bucket, name, Some(random)),
            Secret::Remove { bucket, name } => (bucket, name, None),
        };
        // Before it is sent: `NAME=VALUE` in a path would reach the audit log.
        SecretName::parse(&name).map_err(|error| {
            CliError::Usage(format!("{error}; the value comes from standard input"))
        })?;
        let value = match random {
            Some(true) => Some(hex::encode(random_bytes::<32>()).into()),
            Some(false) => Some(read_value()?),
            None => None,
        };
        client.set_secret(&bucket, &name, value.clone()).await?;
        warn_of_endpoints(client, &bucket, &name, value.as_deref()).await;
        Ok(())
    }
}

/// Names the endpoints that cannot send since a secret was changed or removed.
async fn warn_of_endpoints(client: &Client, bucket: &str, name: &str, value: Option<&[u8]>) {
    let Ok(Some(app)) = client.app(bucket).await else { return };
    for (endpoint, config) in app.config.endpoints {
        let settings = Endpoint::from(config);
        if !settings.secrets().is_ok_and(|names| names.iter().any(|own| own == name)) {
            continue;
        }
        let expand = |value| {
            settings.expand(|own| {
                Ok(if own == name {
                    String::from_utf8_lossy(value).into()
                } else {
                    settings.placeholder(own)
                })
            })
        };
        let problem = match value.map(|value| expand(value)?.check_expanded()) {
            Some(Ok(())) => continue,
            Some(Err(error)) => error.to_string(),
            None => format!("it needs the secret {name}"),
        };
        note(&format!(
            "warning: pending and new sends to the endpoint `{endpoint}` will fail: {problem}"
        ));
    }
}

fn read_value() -> Result<Bytes, CliError> {
    if std::io::stdin().is_terminal() {
        note("type the value, then Enter and Ctrl-D");
    }
    let input = read("-")?;
    let text = without_bom(&input);
    let line = text.strip_suffix(b"\r\n").or(text.strip_suffix(b"\n"));
    let line = line.filter(|line| !line.contains(&b'\n') && std::str::from_utf8(line).is_ok());
    Ok(input.slice_ref(line.unwrap_or(text)))
}
