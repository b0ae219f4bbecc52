//! Parses the query of a list.

use kvdb_engine::transaction::ListRange;
use kvdb_rows::error::{Error, Result};

use super::cursor::Cursor;
use crate::http::request::head::RequestHead;
use crate::http::response::format::Format;

/// The parameters of a list.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct ListQuery {
    pub(super) range: ListRange,
    /// The end of the page before.
    pub(super) cursor: Option<Cursor>,
    /// Number of keys to leave out at the beginning.
    pub(super) skip: usize,
    pub(super) limit: usize,

    pub(super) values: bool,
    pub(super) format: Format,
}

impl ListQuery {
    pub(super) fn parse(head: &RequestHead) -> Result<Self> {
        let query = &head.query;
        let mut range = ListRange {
            prefix: query.get("prefix").cloned().unwrap_or_default(),
            start: query.get("start").cloned(),
            end: query.get("end").filter(|end| !end.is_empty()).cloned(),
            reverse: query.flag("reverse"),
        };
        let (skip, limit) = (query.count("skip", 0)?, query.count("limit", usize::MAX)?);
        let cursor = query.get("cursor").map(|text| Cursor::parse(text)).transpose()?;
        if let Some(cursor) = &cursor {
            if skip > 0 {
                return Err(Error::invalid(
                    "a cursor continues after the skipped keys: omit `skip`",
                ));
            }
            cursor.narrow(&mut range)?;
        }
        let values = query.flag("values");
        Ok(ListQuery { range, cursor, skip, limit, values, format: Format::of(head)? })
    }
}
