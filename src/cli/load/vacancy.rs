//! Spares the first pass of a load from asking for each key, if the bucket has none that begins like those of the file.

use bytes::Bytes;

use super::Result;
use super::rows::Row;
use super::target::{Present, Target};

/// What is known about the keys with the common prefix of the rows so far.
#[derive(Default)]
pub(super) enum Vacancy {
    #[default]
    Unknown,
    /// No key has this prefix.
    Empty(Bytes),
    /// Some key has it, or the caller may not list it. The same goes for every shorter one.
    Occupied,
}

impl Vacancy {
    /// Does the same as [`Target::compare`].
    pub(super) async fn compare(
        &mut self,
        target: &Target<'_>,
        rows: &[Row],
    ) -> Result<Vec<Present>> {
        let mut prefix = match (&*self, rows.first()) {
            (Vacancy::Empty(prefix), _) if rows.iter().all(|row| row.key.starts_with(prefix)) => {
                return Ok(vec![Present::No; rows.len()]);
            }
            (Vacancy::Empty(prefix), _) | (Vacancy::Unknown, Some(Row { key: prefix, .. })) => {
                prefix.clone()
            }
            _ => return target.compare(rows).await,
        };
        for row in rows {
            prefix.truncate(prefix.iter().zip(&row.key).take_while(|(a, b)| a == b).count());
        }
        *self = if target.is_vacant(&prefix).await {
            Vacancy::Empty(prefix)
        } else {
            Vacancy::Occupied
        };
        // This also tests the permission to read.
        target.compare(rows).await
    }
}
