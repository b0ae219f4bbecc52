//! Prints rows and writes as the golden scripts expect them.

use bytes::Bytes;
use kvdb_rows::encoding;
use kvdb_rows::error::Result;
use kvdb_rows::kv::{BucketId, Record, Row, Script, Table, Write};

pub(super) fn show_record(name: &[u8], record: &Record) -> String {
    let Record { version, expires_at, content_type, value } = record;
    let content_type = content_type.as_ref().map(|t| format!(" ({t})")).unwrap_or_default();
    let until = expires_at.map(|at| format!(" until {at}")).unwrap_or_default();
    format!("{} = {} @{version}{content_type}{until}\n", name.escape_ascii(), value.escape_ascii())
}

pub fn show_name(row: &Row) -> String {
    let name = row.name.escape_ascii();
    match row.table {
        Table::Key => name.to_string(),
        Table::Script => format!("script:{name}"),
        Table::Policy => "policy".to_owned(),
        Table::Bucket => format!("bucket:{name}"),
        Table::Node => format!("node:{}", row.name.last().copied().unwrap_or_default()),
        Table::Expiry => match Row::expiring(&row.name) {
            Ok((at, of)) => format!("expiry:{at}:{}", show_name(&of)),
            Err(error) => error.to_string(),
        },
        Table::Token => format!("token:{name}"),
        Table::Readonly => format!("readonly:{name}"),
        Table::App
        | Table::File
        | Table::Private
        | Table::Secret
        | Table::Host
        | Table::Job
        | Table::Due
        | Table::Queue
        | Table::Index
        | Table::Entry
        | Table::Migration
        | Table::Unserved
        | Table::Forgotten
        | Table::Scheduler => format!("{:?}:{name}", row.table).to_lowercase(),
        Table::Idempotency => format!("recorded:{name}"),
        Table::ScriptVersion => match row.name.rsplit_once_zero() {
            Some((script, version)) => format!("version:{}:{version}", script.escape_ascii()),
            None => format!("version:{name}"),
        },
    }
}

/// Splits the name of a script version's row.
trait RsplitOnceZero {
    fn rsplit_once_zero(&self) -> Option<(&[u8], u64)>;
}

impl RsplitOnceZero for Bytes {
    fn rsplit_once_zero(&self) -> Option<(&[u8], u64)> {
        let (rest, version) = self.split_last_chunk::<8>()?;
        Some((rest.strip_suffix(&[0])?, u64::from_be_bytes(*version)))
    }
}

pub(super) fn show_writes(writes: &[Write]) -> String {
    let verb = |write: &Write| if write.value.is_some() { "put" } else { "del" };
    let changes = writes.iter().map(|write| format!("{} {}", verb(write), show_name(&write.row)));
    match writes.len() {
        0 => "nothing".to_owned(),
        1..=10 => changes.collect::<Vec<_>>().join(", "),
        many => format!("{many} writes"),
    }
}

pub(super) fn show_row(row: &Row, value: &Bytes) -> Result<String> {
    let name = show_name(row);
    Ok(match row.table {
        Table::Key => show_record(&row.name, &encoding::decode("record", value)?),
        Table::Script => {
            let Script { version, source, .. } = encoding::decode("script", value)?;
            format!("{name} = {} @{version}\n", source.escape_default())
        }
        Table::Policy => format!("{name}\n"),
        Table::Bucket => {
            let BucketId(id) = encoding::decode("directory row", value)?;
            format!("{name} = {id}\n")
        }
        Table::Node => format!("{name} = {}\n", value.escape_ascii()),
        Table::Expiry
        | Table::Token
        | Table::Idempotency
        | Table::ScriptVersion
        | Table::Readonly
        | Table::App
        | Table::File
        | Table::Private
        | Table::Secret
        | Table::Host
        | Table::Job
        | Table::Due
        | Table::Queue
        | Table::Index
        | Table::Entry
        | Table::Migration
        | Table::Unserved
        | Table::Forgotten
        | Table::Scheduler => {
            format!("{name}\n")
        }
    })
}
