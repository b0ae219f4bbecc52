//! `kvdb token …` and `kvdb cluster token …`: create, list and revoke tokens.

use clap::Subcommand;
use kvdb_engine::access::token::is_id;
use kvdb_engine::api::access::NewNamedToken;
use kvdb_engine::api::{NewToken, TokenInfo};
use kvdb_engine::policy::role::Role;

use crate::cli::client::{Client, ClientError};
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, print_json, print_line};
use crate::cli::terminal::table::print_rows;
use crate::cli::terminal::time;

type Result<T> = std::result::Result<T, CliError>;

#[derive(Debug, Subcommand)]
pub(crate) enum Token {
    /// Create a token and print it. Without --name, the bucket needs a signing key.
    #[command(after_help = "\
Examples:
  kvdb token create shop read,write --prefix user:1: --ttl 1h --key S
  kvdb token create shop execute:checkout --key S
  kvdb token create shop deploy --name ci --ttl 90d --key S
  kvdb token create shop logs,jobs --name kim --ttl 7d --key S
Permissions: read, write, delete, enumerate (list and watch), execute (any script), execute:NAME.
Roles, with --name: deploy, logs, jobs, indexes, export. Deployed code can read and change all data.")]
    Create {
        /// Name of the bucket.
        bucket: String,
        /// The permissions and roles, separated by commas.
        permissions: String,
        /// Name of the person or program that gets it. The audit log shows it.
        #[arg(long)]
        name: Option<String>,
        /// Only for keys that begin with this; end it with a separator, as in `user:1:`.
        #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
        prefix: Option<String>,
        /// Time until the token expires: seconds, or with a unit as in 1h; without it, a day.
        #[arg(long, value_name = "TIME", value_parser = time::seconds)]
        ttl: Option<u64>,
    },
    /// List the valid tokens of a bucket, and the previous keys of rotations.
    #[command(after_help = "Examples:\n  kvdb token list shop --key S")]
    List {
        /// Name of the bucket.
        bucket: String,
        /// Print a JSON object on each line.
        #[arg(long)]
        json: bool,
    },
    /// Revoke a token, or end the overlap of a previous key.
    #[command(
        after_help = "Examples:\n  kvdb token revoke shop \"$TOKEN\" --key S\n  kvdb token revoke shop ci --key S"
    )]
    Revoke {
        /// Name of the bucket.
        bucket: String,
        /// The token, or its ID or name, which `kvdb token list` shows.
        token: String,
    },
}

#[derive(Debug, Subcommand)]
pub(crate) enum ClusterToken {
    /// Create a token and print it. Commands accept it as --admin-key.
    #[command(after_help = "\
Examples:
  kvdb cluster token create backup --name nightly --ttl 90d --admin-key A
  kvdb cluster token create operate --name kim --ttl 7d --admin-key A
Roles:
  monitor   list buckets and hosts, and test whether a node can stop
  backup    copy all data, secrets included
  operate   monitor, promote and remove members, move the leader, scrub, resync, and pause jobs")]
    Create {
        /// The roles, separated by commas.
        roles: String,
        /// Name of the person or program that gets it. The audit log shows it.
        #[arg(long)]
        name: String,
        /// Time until the token expires: seconds, or with a unit as in 1h; without it, a day.
        #[arg(long, value_name = "TIME", value_parser = time::seconds)]
        ttl: Option<u64>,
    },
    /// List the valid tokens of the cluster, and the previous admin key.
    #[command(after_help = "Examples:\n  kvdb cluster token list --admin-key A")]
    List {
        /// Print a JSON object on each line.
        #[arg(long)]
        json: bool,
    },
    /// Revoke a token of the cluster.
    #[command(after_help = "Examples:\n  kvdb cluster token revoke nightly --admin-key A")]
    Revoke {
        /// The token, or its ID or name, which `kvdb cluster token list` shows.
        token: String,
    },
}

impl Token {
    pub(crate) async fn run(self, client: &Client) -> Result<()> {
        match self {
            Token::Create { bucket, permissions, name: Some(name), prefix, ttl } => {
                let prefix = prefix.unwrap_or_default();
                create_named(
                    client,
                    Some(&bucket),
                    NewNamedToken { name, permissions, prefix, ttl },
                )
                .await
            }
            Token::Create { bucket, permissions, name: None, prefix, ttl } => {
                if let Some(role) = permissions.split(',').find_map(|word| Role::parse(word.trim()))
                {
                    return Err(CliError::Usage(format!(
                        "a token with the role `{role}` needs a name: add --name, as in --name ci"
                    )));
                }
                let new = NewToken { prefix: prefix.unwrap_or_default(), permissions, ttl };
                print_line(client.create_token(&bucket, &new).await?.as_bytes())
            }
            Token::List { bucket, json } => list(client, Some(&bucket), json).await,
            Token::Revoke { bucket, token } => revoke(client, Some(&bucket), &token).await,
        }
    }
}

impl ClusterToken {
    pub(crate) async fn run(self, client: &Client) -> Result<()> {
        match self {
            ClusterToken::Create { roles, name, ttl } => {
                let new = NewNamedToken { name, permissions: roles, prefix: String::new(), ttl };
                create_named(client, None, new).await
            }
            ClusterToken::List { json } => list(client, None, json).await,
            ClusterToken::Revoke { token } => revoke(client, None, &token).await,
        }
    }
}

async fn create_named(client: &Client, bucket: Option<&str>, new: NewNamedToken) -> Result<()> {
    let created = client.create_named_token(bucket, &new).await.map_err(CliError::from);
    if created.as_ref().is_err_and(CliError::is_unknown) {
        note(
            "if the token was created, nobody has its secret: it is harmless, and can be revoked by its name",
        );
    }
    let token = created?;
    if let Err(failure) = print_line(token.as_bytes()) {
        client.revoke_token(bucket, token.split('.').next().unwrap_or_default()).await?;
        return Err(CliError::Other(format!(
            "{failure}; the token was not saved, so it was revoked again"
        )));
    }
    if new.ttl.is_none() {
        note("the token expires in a day; choose another time with --ttl");
    }
    Ok(())
}

async fn list(client: &Client, bucket: Option<&str>, json: bool) -> Result<()> {
    let (tokens, is_complete) = client.tokens(bucket).await?;
    if !is_complete {
        note("warning: a node did not respond, so `last_used` may lack its requests");
    }
    let is_previous =
        |info: &TokenInfo| info.name.as_ref().is_some_and(|name| name.starts_with("previous "));
    if tokens.iter().any(|info| is_previous(info) && info.last_used.is_none()) {
        note(
            "a previous key without `last_used` may have been used before the nodes last restarted",
        );
    }
    if json {
        return tokens.iter().try_for_each(print_json);
    }
    let row = |info: TokenInfo| {
        let TokenInfo { id, name, prefix, permissions, expires_at, last_used } = info;
        let last_used = last_used.map(kvdb_engine::api::time::show).unwrap_or_default();
        let (permissions, name) = (permissions.join(","), name.unwrap_or_default());
        vec![id, prefix, permissions, kvdb_engine::api::time::show(expires_at), last_used, name]
    };
    let columns = ["id", "prefix", "permissions", "expires", "last_used", "name"];
    // Signed tokens have neither of the last two.
    let shown = if tokens.iter().any(|info| info.name.is_some()) { 6 } else { 4 };
    let rows: Vec<_> = tokens.into_iter().map(row).collect();
    print_rows(columns.split_at(shown).0, &rows)
}

/// Revokes a token by its text, its ID or else its name. Several tokens with the name are an error, because one of them may
/// be the other's replacement.
async fn revoke(client: &Client, bucket: Option<&str>, token: &str) -> Result<()> {
    // The secret after the dot must not be sent in a path.
    let id = token.split('.').next().unwrap_or_default();
    let not_found = match is_id(id) {
        true => match client.revoke_token(bucket, id).await {
            Err(error @ ClientError::Refused { status: 404, .. }) => Some(error),
            result => return Ok(result?),
        },
        false => None,
    };
    let (tokens, _) = client.tokens(bucket).await?;
    let named = tokens.iter().filter(|info| info.name.as_deref() == Some(token));
    match named.map(|info| info.id.as_str()).collect::<Vec<_>>()[..] {
        [] if bucket.is_none() && tokens.iter().all(|info| info.id != id) => Err(CliError::Other(
            "no such token: `kvdb cluster token list` lists the valid ones".to_owned(),
        )),
        // The server's error has the exit code that scripts know.
        [] => match not_found {
            Some(error) => Err(error.into()),
            None => Ok(client.revoke_token(bucket, id).await?),
        },
        [id] => Ok(client.revoke_token(bucket, id).await?),
        ref ids => Err(CliError::Other(format!(
            "several tokens have this name: revoke one of {}",
            ids.join(", ")
        ))),
    }
}
