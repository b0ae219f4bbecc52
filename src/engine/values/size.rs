//! The size of a bucket, in the two units that quotas limit.

use kvdb_rows::kv::meta::Counts;

/// A number of keys, and of bytes of keys and values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Size {
    pub keys: u64,
    pub bytes: u64,
}

impl From<Counts> for Size {
    #[inline]
    fn from(counts: Counts) -> Self {
        Size { keys: counts.keys, bytes: counts.bytes }
    }
}

/// One of the two parts of a [`Size`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Keys,
    Bytes,
}

impl Unit {
    /// Both units, in the order in which their quotas are checked.
    pub const ALL: [Unit; 2] = [Unit::Keys, Unit::Bytes];

    /// Its name in errors.
    pub fn name(self) -> &'static str {
        match self {
            Unit::Keys => "keys",
            Unit::Bytes => "bytes",
        }
    }

    /// This part of a size.
    #[inline]
    pub fn of(self, size: Size) -> u64 {
        match self {
            Unit::Keys => size.keys,
            Unit::Bytes => size.bytes,
        }
    }
}
