//! Bound hosts: names at which a bucket's app is served.
//!
//! The directory binds a host to a bucket's number. A later bucket with the same name gets none of its requests and cookies.

use std::fmt;

use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Missing, Result};
use kvdb_rows::kv::id::{BucketId, DIRECTORY};
use kvdb_rows::kv::keyspace::{Row, Table};
use kvdb_rows::kv::name::BucketName;
use kvdb_rows::kv::store;
use kvdb_rows::kv::store::{Get, View};

use crate::transaction::Transaction;
use crate::values::limits::HOSTS_MAX;
use crate::values::response::Response;

/// Maximum length of a DNS name, in bytes.
const NAME_BYTES_MAX: usize = 253;

/// A DNS name in lower case. IP addresses and `localhost` always serve the data API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostName(String);

impl HostName {
    /// Parses a name that an operator wants to bind.
    pub fn parse(name: &str) -> Result<Self> {
        HostName::of_header(name).filter(|_| !name.contains(':')).ok_or_else(|| {
            Error::invalid(
                "a host is a DNS name such as shop.example.com, in ASCII and without scheme or port; IP addresses and \
                 `localhost` cannot be bound",
            )
        })
    }

    /// The name in a `Host` header, if it can be bound.
    pub fn of_header(host: &str) -> Option<Self> {
        let name = host.split(':').next()?;
        let name = name.strip_suffix('.').unwrap_or(name);
        let is_label = |label: &str| {
            !label.is_empty()
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        let can_be_bound = !name.rsplit('.').next()?.bytes().all(|byte| byte.is_ascii_digit())
            && !name.eq_ignore_ascii_case("localhost")
            && name.len() <= NAME_BYTES_MAX
            && name.split('.').all(is_label);
        can_be_bound.then(|| HostName(name.to_ascii_lowercase()))
    }

    fn row(&self) -> Row {
        Row::named(Table::Host, &self.0)
    }
}

impl fmt::Display for HostName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The bucket of a host.
#[derive(Clone, Debug)]
pub struct Binding {
    /// Its number.
    pub id: BucketId,
    /// Its name; `None` once it is deleted.
    pub name: Option<BucketName>,
}

fn binding(state: &(impl Get + ?Sized), row: &[u8]) -> Result<Binding> {
    let id = encoding::decode("host", row)?;
    Ok(Binding {
        id,
        name: store::meta(state, id)?.map(|meta| BucketName::parse(&meta.name)).transpose()?,
    })
}

/// Looks up a host.
pub fn find(state: &(impl Get + ?Sized), host: &HostName) -> Result<Option<Binding>> {
    store::row(state, DIRECTORY, &host.row())?.map(|row| binding(state, &row)).transpose()
}

/// Returns true if a host is bound to the transaction's bucket.
pub fn is_bound(txn: &mut Transaction, host: &HostName) -> Result<bool> {
    let bucket = txn.directory_row(&host.row())?.map(|row| encoding::decode("host", &row));
    Ok(bucket.transpose()? == Some(txn.bucket()))
}

/// Lists all hosts.
pub fn list(view: &(impl View + ?Sized)) -> Result<Vec<(String, Binding)>> {
    let rows = store::rows(view, DIRECTORY, Table::Host, b"", None, false);
    rows.map(|pair| {
        let (host, row) = pair?;
        Ok((String::from_utf8_lossy(&host).into_owned(), binding(view, &row)?))
    })
    .collect()
}

/// Lists the hosts of one bucket.
pub fn of_bucket(view: &(impl View + ?Sized), bucket: BucketId) -> Result<Vec<String>> {
    let (encoded_id, mut hosts) = (encoding::encode(&bucket)?, Vec::new());
    for pair in store::rows(view, DIRECTORY, Table::Host, b"", None, false) {
        let (host, row) = pair?;
        hosts.extend((row == encoded_id).then(|| String::from_utf8_lossy(&host).into_owned()));
    }
    Ok(hosts)
}

/// Binds a host or removes it, in a transaction of the directory.
pub fn bind(
    directory: &mut Transaction,
    host: &HostName,
    bucket: Option<&BucketName>,
) -> Result<Response> {
    let old = directory.row(&host.row())?;
    let new = match bucket {
        // Not from the overlay, where a bucket that is being created has no number yet.
        Some(name) => Some(
            directory
                .directory_row(&Row::bucket(name))?
                .ok_or_else(|| Error::not_found(Missing::Bucket, name.as_str()))?,
        ),
        None => None,
    };
    match (&old, &new) {
        (None, None) => return Err(Error::not_found(Missing::Host, &host.0)),
        (Some(old), Some(new))
            if old != new && directory.has_bucket(encoding::decode("host", old)?)? =>
        {
            return Err(Error::Conflict(format!(
                "{host} is bound to another bucket, whose cookies this one would get: run `kvdb host remove` first"
            )));
        }
        (None, Some(_)) if directory.rows(Table::Host, b"")?.len() >= HOSTS_MAX => {
            return Err(Error::Conflict(format!("the cluster is limited to {HOSTS_MAX} hosts")));
        }
        _ => directory.put_row(host.row(), new)?,
    }
    Ok(Response::text(""))
}
