//! `kvdb token …`: creates, lists and revokes access tokens.

use clap::Subcommand;

use crate::api::NewToken;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{print_json, print_line};
use crate::cli::terminal::table::print_rows;
use crate::cli::terminal::time;
use crate::client::Client;

#[derive(Debug, Subcommand)]
pub(crate) enum Token {
    /// Create a token and print it. The bucket needs a signing key.
    #[command(after_help = "\
Examples:
  kvdb token create shop read,write --prefix user:1: --ttl 1h --key S
  kvdb token create shop execute:checkout --key S

Permissions: read, write, delete, enumerate (list and watch), execute (any script), execute:NAME.")]
    Create {
        /// Name of the bucket.
        bucket: String,
        /// The permissions, separated by commas.
        permissions: String,
        /// Only for keys that begin with this; end it with a separator, as in `user:1:`.
        #[arg(long, default_value = "")]
        prefix: String,
        /// Time until the token expires: seconds, or with a unit as in 1h; without it, a day.
        #[arg(long, value_name = "TIME", value_parser = time::seconds)]
        ttl: Option<u64>,
    },
    /// List the valid tokens of a bucket.
    #[command(after_help = "Examples:\n  kvdb token list shop --key S")]
    List {
        /// Name of the bucket.
        bucket: String,
        /// Print a JSON object on each line.
        #[arg(long)]
        json: bool,
    },
    /// Revoke a token.
    #[command(after_help = "Examples:\n  kvdb token revoke shop \"$TOKEN\" --key S")]
    Revoke {
        /// Name of the bucket.
        bucket: String,
        /// The token, or its id, which `kvdb token list` shows.
        token: String,
    },
}

impl Token {
    pub(crate) async fn run(self, client: &Client) -> Result<(), CliError> {
        match self {
            Token::Create { bucket, permissions, prefix, ttl } => {
                let new = NewToken { prefix, permissions, ttl };
                print_line(client.create_token(&bucket, &new).await?.as_bytes())
            }
            Token::List { bucket, json } => {
                let tokens = client.tokens(&bucket).await?;
                if json {
                    return tokens.iter().try_for_each(print_json);
                }
                let rows = tokens.into_iter().map(|token| {
                    let expires = time::show(token.expires_at);
                    vec![token.id, token.prefix, token.permissions.join(","), expires]
                });
                print_rows(&["id", "prefix", "permissions", "expires"], &rows.collect::<Vec<_>>())
            }
            Token::Revoke { bucket, token } => {
                // The id is the part before the dot.
                let id = token.split('.').next().unwrap_or_default();
                Ok(client.revoke_token(&bucket, id).await?)
            }
        }
    }
}
