//! The parts of a backup, and their bytes.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;

use bytes::Bytes;
use kvdb_replica::raft::wire::{Body, Entry, LogId};
use kvdb_rows::encoding;
use kvdb_rows::encoding::MAX_BYTES;
use kvdb_rows::error::{Error, Result};
use kvdb_rows::kv::Command;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

/// The number of this format.
pub const FORMAT: u32 = 1;
/// The same with encrypted parts, which 0.2 must reject.
pub(super) const FORMAT_ENCRYPTED: u32 = 2;
/// A command stamped more than this many milliseconds after it was copied has the time of a bucket that is ahead.
pub(super) const AHEAD_MS: u64 = 5000;
/// If times contradict each other by more milliseconds than this, a clock was wrong.
pub(super) const CLOCK_ERROR_MS: u64 = 60_000;
/// Bytes of rows in a part before they are packed; the last row may exceed it.
pub const ROWS_BYTES: usize = 4 << 20;
/// zstd's level: the fastest. Others take far more time for a few per cent.
const LEVEL: i32 = 1;

/// Rows of the state: keys and values as they are stored.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Rows(pub Vec<(Bytes, Bytes)>);

/// Consecutive entries of the log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entries {
    /// The entry before the first, unless that is the log's first ever.
    pub before: Option<LogId>,
    /// The time at which they were copied, in milliseconds since 1970.
    pub copied_at: u64,
    pub entries: Vec<Entry>,
}

/// The description of a base, in JSON.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    /// [`FORMAT`].
    pub format: u32,
    /// The id of the cluster.
    pub cluster: String,
    /// The version that the cluster works by.
    pub cluster_version: u32,
    /// The term of the last entry that it holds.
    pub term: u64,
    /// The index of that entry.
    pub index: u64,
    /// The earliest time that it restores, usually that of its newest command, in milliseconds since 1970.
    pub time: u64,
    /// The parts, in order.
    #[serde(default)]
    pub parts: Vec<Part>,
    /// [`Position::tip`] of its last entry.
    #[serde(default)]
    pub tip: u64,
    /// The public key for which the timeline is encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recipient: Option<String>,
    /// Set in the first base of a timeline that follows another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub origin: Option<Origin>,
}

/// The reason why a timeline was not continued.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    /// The cluster has another history.
    Fork,
    /// The node has purged the next entries.
    Gap,
    /// It has no usable base.
    #[serde(rename = "damage")]
    Corruption,
    /// It has another key, or none.
    NewKey,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Origin::Fork => "the cluster's log differs from the backup's, as after a rollback to old data directories",
            Origin::Gap => "the node had purged the log since the previous backup, so that period cannot be restored: back up more \
                 often, or raise --keep-entries. With --backup-to, check the free space on the nodes' disks",
            Origin::Corruption => "the previous one has no usable base",
            Origin::NewKey => "the encryption key has changed",
        })
    }
}

/// A place in one history of the log. Term and index alone repeat after a rollback.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Position {
    pub(super) index: u64,
    pub(super) term: u64,
    /// The hash of the last command up to here, which its time and seed make unique; 0 if it is unknown.
    pub(super) tip: u64,
}

impl Position {
    /// The position after these entries, which follow this one.
    pub(super) fn after(self, entries: &[Entry]) -> Self {
        let Some(Entry { log_id, .. }) = entries.last() else { return self };
        let tip = commands(entries).next_back().map_or(self.tip, |(bytes, _)| xxh3_64(bytes));
        Position { index: log_id.index, term: log_id.term, tip }
    }
}

fn commands(entries: &[Entry]) -> impl DoubleEndedIterator<Item = (&Bytes, Command)> {
    entries.iter().filter_map(|entry| {
        let Body::Command(bytes) = &entry.body else { return None };
        let command: Command = encoding::decode_shared("command", bytes).ok()?;
        (!command.is_empty()).then_some((bytes, command))
    })
}

impl Entries {
    /// The time of the latest command, or 0. Every write that was acknowledged before it is earlier in the log.
    pub(super) fn until(&self) -> u64 {
        let times = commands(&self.entries).map(|(_, command)| command.now);
        times
            .filter(|time| *time <= self.copied_at + AHEAD_MS)
            .max()
            .unwrap_or(0)
            .min(self.copied_at)
    }

    /// Removes and returns the entries up to an index.
    pub(super) fn take_through(&mut self, index: u64) -> Vec<Entry> {
        let count = self.entries.partition_point(|entry| entry.log_id.index <= index);
        let taken: Vec<_> = self.entries.drain(..count).collect();
        self.before = taken.last().map(|entry| entry.log_id).or(self.before);
        taken
    }
}

/// The fields of a JSON object, with a checksum over them.
#[derive(Serialize, Deserialize)]
struct Sealed {
    #[serde(flatten)]
    fields: BTreeMap<String, Value>,
    checksum: Option<String>,
}

fn checksum(fields: &BTreeMap<String, Value>) -> Option<String> {
    Some(Part::of(&serde_json::to_vec(fields).ok()?).hash)
}

/// Encodes a value as a JSON object with a checksum.
pub(super) fn seal(value: &impl Serialize) -> Result<Bytes> {
    let fields = serde_json::to_value(value).and_then(serde_json::from_value);
    let text = fields.and_then(|fields| {
        serde_json::to_vec_pretty(&Sealed { checksum: checksum(&fields), fields })
    });
    text.map(Bytes::from).map_err(|error| Error::Internal(format!("JSON: {error}")))
}

/// Returns true if such an object matches its checksum.
pub(super) fn is_sealed(text: &[u8]) -> bool {
    serde_json::from_slice(text)
        .is_ok_and(|sealed: Sealed| sealed.checksum == checksum(&sealed.fields))
}

/// A part of a base.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Part {
    /// Its hash, in hex.
    pub hash: String,
    pub bytes: u64,
}

impl Part {
    /// Describes the bytes of a part.
    pub fn of(bytes: &[u8]) -> Self {
        Part { hash: hex::encode(xxh3_128(bytes).to_be_bytes()), bytes: bytes.len() as u64 }
    }
}

impl Manifest {
    pub(super) fn position(&self) -> Position {
        Position { index: self.index, term: self.term, tip: self.tip }
    }

    /// Reads a manifest. Refuses one of a newer format.
    pub fn parse(text: &[u8]) -> Result<Self> {
        #[derive(Deserialize)]
        struct Format {
            format: u32,
        }
        let damaged = |e: serde_json::Error| Error::corrupt("backup's manifest", e);
        let Format { format } = serde_json::from_slice(text).map_err(damaged)?;
        if format > FORMAT_ENCRYPTED {
            return Err(Error::Conflict(format!(
                "the backup has format {format}, and this binary knows formats up to {FORMAT_ENCRYPTED}: install a newer one"
            )));
        }
        serde_json::from_slice(text).map_err(damaged)
    }
}

/// Encodes and compresses a part.
pub fn pack<T: Serialize>(value: &T) -> Result<Vec<u8>> {
    Ok(zstd::bulk::compress(&encoding::encode(value)?, LEVEL)?)
}

/// The inverse of [`pack`].
pub(super) fn unpack<T: DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    let damaged = |e: std::io::Error| Error::corrupt("backup", e);
    let mut plain = Vec::new();
    let decoder = zstd::stream::read::Decoder::new(bytes).map_err(damaged)?;
    // One byte more than a value can have, and its checksum.
    decoder.take(MAX_BYTES as u64 + 5).read_to_end(&mut plain).map_err(damaged)?;
    encoding::decode("backup", &plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origins_keep_their_stored_names() {
        let origins = [Origin::Fork, Origin::Gap, Origin::Corruption, Origin::NewKey];
        let stored = r#"["fork","gap","damage","new_key"]"#;
        assert_eq!(serde_json::to_string(&origins).unwrap(), stored);
        assert_eq!(serde_json::from_str::<[Origin; 4]>(stored).unwrap(), origins);
    }

    /// Backups are read by every later version: if this fails, the format needs a new number.
    #[test]
    fn bytes_of_parts_do_not_change() {
        let rows = Rows(vec![(Bytes::from_static(b"k"), Bytes::from_static(b"vv"))]);
        let entry = Entry {
            log_id: LogId { term: 2, index: 300 },
            body: Body::Command(Bytes::from_static(b"xyz")),
        };
        let before = Some(LogId { term: 2, index: 299 });
        let entries = Entries { before, copied_at: 70_000, entries: vec![entry] };
        let shown = |bytes: Vec<u8>| hex::encode(&bytes[..bytes.len() - 4]);
        assert_eq!(shown(encoding::encode(&rows).unwrap()), "0301016b027676");
        assert_eq!(
            shown(encoding::encode(&entries).unwrap()),
            "030102fb2b01fc701101000102fb2c01010378797a"
        );
        assert_eq!(unpack::<Rows>(&pack(&rows).unwrap()).unwrap(), rows);
        assert_eq!(unpack::<Entries>(&pack(&entries).unwrap()).unwrap(), entries);
        let mut damaged = pack(&entries).unwrap();
        let last = damaged.len() - 6;
        damaged[last] ^= 1;
        assert!(unpack::<Entries>(&damaged).is_err() && unpack::<Rows>(b"nothing").is_err());
    }

    #[test]
    fn every_flipped_bit_of_a_manifest_is_detected() {
        let sealed =
            seal(&Manifest { tip: u64::MAX, parts: vec![Part::of(b"x")], ..Manifest::default() })
                .unwrap();
        assert!(is_sealed(&sealed));
        for bit in 0..sealed.len() * 8 {
            let mut flipped = sealed.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(!is_sealed(&flipped), "{}", flipped.escape_ascii());
        }
    }

    #[test]
    fn a_newer_format_is_refused_by_name() {
        let refused = Manifest::parse(br#"{"format":3,"new":true}"#).unwrap_err().to_string();
        assert!(refused.contains("format 3") && refused.contains("install a newer"), "{refused}");
        assert!(matches!(Manifest::parse(b"{"), Err(Error::Corrupt { .. })));
    }
}
