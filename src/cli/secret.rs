//! `kvdb secret`.

use std::io::IsTerminal;

use bytes::Bytes;
use clap::Subcommand;
use kvdb_engine::clock::random_bytes;
use kvdb_engine::outbound::endpoint::OutboundEndpoint;
use kvdb_engine::secrets::SecretName;
use kvdb_rows::text;
use kvdb_rows::text::without_bom;

use crate::cli::client::Client;
use crate::cli::terminal::error::CliError;
use crate::cli::terminal::io::{note, print_lines, read};

#[derive(Debug, Subcommand)]
pub(crate) enum Secret {
    /// Set a secret from standard input. Scripts read it with `kvdb.secret`.
    #[command(after_help = "\
Examples:
  kvdb secret set shop JWT_KEY --random --key S
  kvdb secret set shop PAYMENT_KEY --key S <payment-key.txt

A value of one line loses the blank lines and line ends around it. Secrets are plain text on disk and in backups.")]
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
        let settings = OutboundEndpoint::from(config);
        if !settings.secrets().is_ok_and(|names| names.iter().any(|secret| secret == name)) {
            continue;
        }
        let expand = |value| {
            settings.expand(|secret| {
                Ok(if secret == name {
                    String::from_utf8_lossy(value).into()
                } else {
                    settings.placeholder(secret)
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
    value_of(&read("-")?)
}

/// The value that the author of a file means. Editors add marks and line ends to a line, but not to a binary key.
fn value_of(file: &Bytes) -> Result<Bytes, CliError> {
    // One random key in 30,000 begins like UTF-16, but hardly any of those then has a letter or digit of ASCII.
    let is_utf8 = std::str::from_utf8(file).is_ok();
    let text = text::decode(file)
        .filter(|text| is_utf8 || text.contains(|c: char| c.is_ascii_alphanumeric()));
    let Some(text) = text else { return Ok(file.slice_ref(without_bom(file))) };
    let mut lines = text.lines().filter(|line| !line.trim().is_empty());
    match (lines.next(), lines.next()) {
        (Some(line), None) if line != line.trim() => Err(CliError::Usage(
            "the value begins or ends with a space: remove it, or send the exact bytes with PUT /-/buckets/BUCKET/secrets/NAME".to_owned(),
        )),
        (line, None) => Ok(line.unwrap_or_default().to_owned().into()),
        _ => Ok(text.into_owned().into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored(file: &[u8]) -> Result<Bytes, String> {
        value_of(&Bytes::copy_from_slice(file)).map_err(|error| error.to_string())
    }

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        format!("\u{feff}{text}").encode_utf16().flat_map(bytes).collect()
    }

    #[test]
    fn a_line_is_stored_as_it_is_meant_or_rejected_in_every_encoding() {
        let pem = "-----BEGIN KEY-----\r\nAAAA \r\n-----END KEY-----\r\n\r\n";
        for (text, meant) in [
            ("sk_live ü", Some("sk_live ü")),
            ("sk_live\n", Some("sk_live")),
            ("sk_live\r\n\r\n", Some("sk_live")),
            ("\nsk_live\n \n", Some("sk_live")),
            (pem, Some(pem)),
            ("sk_live \n", None),
            ("\tsk_live", None),
            ("sk_live\u{a0}\r\n", None),
        ] {
            let marked = format!("\u{feff}{text}").into_bytes();
            for file in
                [text.into(), marked, utf16(text, u16::to_le_bytes), utf16(text, u16::to_be_bytes)]
            {
                match meant {
                    Some(meant) => assert_eq!(stored(&file), Ok(meant.into()), "{file:?}"),
                    None => assert!(stored(&file).unwrap_err().contains("space"), "{file:?}"),
                }
            }
        }
    }

    #[test]
    fn a_binary_key_is_stored_unchanged() {
        for key in
            [&b"\x80key\n"[..], b" \x00key\r\n", b"\xff\xfe\x12\x34\x56\x78", b"\xfe\xff\x80\x90 "]
        {
            assert_eq!(stored(key).as_deref(), Ok(key));
        }
    }
}
