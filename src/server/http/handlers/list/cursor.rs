//! The cursor of a list that a limit has cut: it says where the next page begins. Clients get it as opaque
//! text.

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::Bytes;
use kvdb_engine::transaction::ListRange;
use kvdb_rows::encoding;
use kvdb_rows::error::{Error, Result};
use serde::{Deserialize, Serialize};

/// The place behind a key, in a list with a certain prefix and direction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// The last key of the page; it begins with the prefix.
    key: Vec<u8>,
    prefix_bytes: usize,
    reverse: bool,
    /// The revision of the first page. Only for people who decode a cursor.
    revision: u64,
}

impl Cursor {
    /// The cursor behind a key of a list.
    pub(super) fn behind(key: &[u8], range: &ListRange, revision: u64) -> Self {
        let (prefix_bytes, reverse) = (range.prefix.len(), range.reverse);
        Cursor { key: key.to_vec(), prefix_bytes, reverse, revision }
    }

    /// Replaces the revision with that of the first page, if this is not the first.
    pub(super) fn with_first_revision(self, first: Option<&Cursor>) -> Self {
        let revision = first.map_or(self.revision, |first| first.revision);
        Cursor { revision, ..self }
    }

    /// The text that clients get.
    pub(super) fn to_text(&self) -> Result<String> {
        Ok(BASE64_URL_SAFE_NO_PAD.encode(encoding::encode(self)?))
    }

    /// The inverse of [`Cursor::to_text`].
    pub(super) fn parse(text: &[u8]) -> Result<Self> {
        let broken = || {
            Error::invalid("the cursor is broken: send X-Kvdb-Cursor of the page before, as it was")
        };
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).map_err(|_| broken())?;
        encoding::decode("cursor", &bytes).map_err(|_| broken())
    }

    /// Reduces a range to the part behind the cursor. Fails if the cursor is of a list with another prefix or
    /// direction.
    pub(super) fn narrow(&self, range: &mut ListRange) -> Result<()> {
        let prefix = self.key.get(..self.prefix_bytes);
        if prefix != Some(&range.prefix) || self.reverse != range.reverse {
            return Err(Error::invalid(
                "the cursor is of another list: send it with the `prefix` and `reverse` that its \
                 request had",
            ));
        }
        move_behind(range, &self.key);
        Ok(())
    }
}

/// Reduces a range to the part behind a key; never extends it.
pub(super) fn move_behind(range: &mut ListRange, key: &[u8]) {
    if range.reverse {
        let key = Bytes::copy_from_slice(key);
        range.end = Some(range.end.take().map_or(key.clone(), |end| end.min(key)));
    } else {
        let next = Bytes::from([key, b"\0"].concat());
        range.start = Some(range.start.take().map_or(next.clone(), |start| start.max(next)));
    }
}

#[cfg(test)]
mod tests {
    use kvdb_rows::testing::{corruption, encode_corrupted, fuzz, with_checksum};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn range(prefix: &'static str, reverse: bool) -> ListRange {
        ListRange { prefix: prefix.into(), reverse, ..ListRange::default() }
    }

    #[test]
    fn the_next_page_begins_behind_the_cursors_key() {
        for (reverse, start, end) in [(false, Some("p:5\0"), None), (true, None, Some("p:5"))] {
            let mut range = range("p:", reverse);
            let cursor = Cursor::behind(b"p:5", &range, 7);
            let cursor = Cursor::parse(cursor.to_text().unwrap().as_bytes()).unwrap();
            cursor.narrow(&mut range).unwrap();
            assert_eq!((range.start, range.end), (start.map(Into::into), end.map(Into::into)));
        }
        let mut bounded = ListRange { start: Some("p:9".into()), ..range("p:", false) };
        Cursor::behind(b"p:5", &bounded, 7).narrow(&mut bounded).unwrap();
        assert_eq!(bounded.start, Some("p:9".into()), "the range is never extended");
    }

    #[test]
    fn a_cursor_keeps_the_revision_of_the_first_page() {
        let first = Cursor::behind(b"a", &range("", false), 7);
        let next = Cursor::behind(b"b", &range("", false), 9).with_first_revision(Some(&first));
        assert_eq!(next.revision, 7);
        assert_eq!(first.clone().with_first_revision(None), first);
    }

    #[test]
    fn a_cursor_of_another_list_is_refused() {
        let cursor = Cursor::behind(b"p:5", &range("p:", false), 7);
        for (prefix, reverse) in [("p:", true), ("p", false), ("p:5", false), ("q:", false)] {
            let refused = cursor.narrow(&mut range(prefix, reverse));
            assert!(matches!(refused, Err(Error::Invalid(_))), "{prefix} {reverse}");
        }
    }

    #[test]
    fn a_damaged_cursor_is_refused() {
        let good = Cursor::behind(b"some:key", &range("some:", false), 7).to_text().unwrap();
        assert!(good.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-' || b == b'_'));
        let mut flipped = good.clone().into_bytes();
        flipped[8] ^= 1;
        for broken in [b"".as_slice(), b"x", b"***", &flipped, &good.as_bytes()[1..]] {
            assert!(matches!(Cursor::parse(broken), Err(Error::Invalid(_))), "{broken:?}");
        }
    }

    /// The checksum does not protect: a client can forge a cursor with a valid one.
    #[test]
    fn fuzz_forged_cursors_are_refused_or_harmless() {
        let cursors = (vec(any::<u8>(), 0..40), corruption(4), any::<bool>());
        fuzz(300, cursors, |(bytes, corruption, made_up)| {
            let good = Cursor::behind(b"p:5", &range("p:", false), 7);
            let bytes =
                if made_up { with_checksum(&bytes) } else { encode_corrupted(&good, &corruption) };
            for text in [BASE64_URL_SAFE_NO_PAD.encode(&bytes).into_bytes(), bytes] {
                match Cursor::parse(&text) {
                    Ok(cursor) => {
                        let again = Cursor::parse(cursor.to_text().unwrap().as_bytes());
                        prop_assert_eq!(again.as_ref(), Ok(&cursor));
                        let mut range = range("p:", false);
                        if cursor.narrow(&mut range).is_ok() {
                            prop_assert!(range.start.is_some_and(|start| start.starts_with(b"p:")));
                        }
                    }
                    Err(error) => prop_assert!(matches!(error, Error::Invalid(_)), "{error:?}"),
                }
            }
            Ok(())
        });
    }
}
