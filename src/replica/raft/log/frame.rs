//! Frames: the units in which records are written and synced.
//!
//! ```text
//! checksum u64 ‖ position u64 ‖ length u32 ‖ records, `length` bytes          numbers big endian
//! ```
//!
//! The checksum is the XXH3-64 of everything after it, seeded with the segment's nonce. A frame is valid only
//! at the position that it names and with the nonce of its segment. So two things cannot pass for a frame:
//! old bytes in a file that is used again, and a frame that a client crafted and stored as a value, because
//! the client cannot know the nonce.

use kvdb_rows::error::{Error, Result};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Bytes of a frame before its records.
pub(super) const FRAME_HEADER_BYTES: usize = CHECKSUM_BYTES + POSITION_BYTES + LENGTH_BYTES;
const CHECKSUM_BYTES: usize = 8;
const POSITION_BYTES: usize = 8;
const LENGTH_BYTES: usize = 4;

/// Begins a frame in a buffer: space for the header, which records can be added to.
pub(super) fn begin(mut buffer: Vec<u8>) -> Vec<u8> {
    buffer.clear();
    buffer.resize(FRAME_HEADER_BYTES, 0);
    buffer
}

/// Returns true if a frame holds no records.
pub(super) fn is_empty(frame: &[u8]) -> bool {
    frame.len() <= FRAME_HEADER_BYTES
}

/// Completes a frame: writes its header.
pub(super) fn seal(frame: &mut [u8], nonce: u64, position: u64) -> Result<()> {
    let too_large = || Error::TooLarge { limit: "batch of log entries", max: u64::from(u32::MAX) };
    let length = u32::try_from(frame.len() - FRAME_HEADER_BYTES).map_err(|_| too_large())?;
    let (checksum, content) =
        frame.split_first_chunk_mut::<CHECKSUM_BYTES>().ok_or_else(too_large)?;
    let (place, rest) = content.split_first_chunk_mut::<POSITION_BYTES>().ok_or_else(too_large)?;
    *place = position.to_be_bytes();
    *rest.first_chunk_mut::<LENGTH_BYTES>().ok_or_else(too_large)? = length.to_be_bytes();
    *checksum = xxh3_64_with_seed(content, nonce).to_be_bytes();
    Ok(())
}

/// Returns the records of the frame that begins at a position of the log, if it is whole. `bytes` are the
/// log's bytes from there on.
pub(super) fn open(bytes: &[u8], nonce: u64, position: u64) -> Option<&[u8]> {
    if !is_begun(bytes, position) {
        return None;
    }
    let (checksum, content) = bytes.split_first_chunk::<CHECKSUM_BYTES>()?;
    let length = content.get(POSITION_BYTES..)?.first_chunk::<LENGTH_BYTES>()?;
    let length = u32::from_be_bytes(*length) as usize;
    let content = content.get(..(POSITION_BYTES + LENGTH_BYTES).checked_add(length)?)?;
    let is_valid = xxh3_64_with_seed(content, nonce) == u64::from_be_bytes(*checksum);
    content.get(POSITION_BYTES + LENGTH_BYTES..).filter(|records| is_valid && !records.is_empty())
}

/// The length of the frame with this header.
pub(super) fn length(header: &[u8; FRAME_HEADER_BYTES]) -> u64 {
    let records = header.last_chunk().map_or(0, |length| u32::from_be_bytes(*length));
    FRAME_HEADER_BYTES as u64 + u64::from(records)
}

/// Returns true if a frame begins at a position, whole or not.
pub(super) fn is_begun(bytes: &[u8], position: u64) -> bool {
    bytes.get(CHECKSUM_BYTES..CHECKSUM_BYTES + POSITION_BYTES) == Some(&position.to_be_bytes())
}

/// Finds a whole frame anywhere in `bytes`, which begin at a position of the log, and returns its position.
pub(super) fn find(bytes: &[u8], nonce: u64, position: u64) -> Option<u64> {
    (0..bytes.len()).find_map(|at| {
        let here = position + at as u64;
        let (_, rest) = bytes.split_at(at);
        open(rest, nonce, here).map(|_| here)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONCE: u64 = 7;

    fn frame(records: &[u8], position: u64) -> Vec<u8> {
        let mut frame = begin(Vec::new());
        frame.extend_from_slice(records);
        seal(&mut frame, NONCE, position).unwrap();
        frame
    }

    #[test]
    fn bytes_of_frames_do_not_change() {
        let expected = [
            &xxh3_64_with_seed(&[0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 2, b'a', b'b'], NONCE)
                .to_be_bytes()[..],
            &[0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 2, b'a', b'b'],
        ];
        assert_eq!(frame(b"ab", 0x0102), expected.concat());
    }

    #[test]
    fn frame_is_valid_only_at_its_position_and_with_its_nonce() {
        let bytes = [frame(b"records", 100), vec![9; 50]].concat();
        assert_eq!(open(&bytes, NONCE, 100).unwrap(), b"records");
        assert!(open(&bytes, NONCE, 101).is_none());
        assert!(open(&bytes, NONCE + 1, 100).is_none());
        assert!(open(&frame(b"", 100), NONCE, 100).is_none(), "an empty frame is never written");
        for bit in 0..(FRAME_HEADER_BYTES + 7) * 8 {
            let mut damaged = bytes.clone();
            *damaged.get_mut(bit / 8).unwrap() ^= 1 << (bit % 8);
            assert!(open(&damaged, NONCE, 100).is_none(), "bit {bit}");
        }
        for length in 0..FRAME_HEADER_BYTES + 7 {
            assert!(open(bytes.get(..length).unwrap(), NONCE, 100).is_none(), "length {length}");
        }
    }

    #[test]
    fn whole_frame_is_found_behind_other_bytes() {
        let bytes = [vec![1; 33], frame(b"records", 133), vec![2; 9]].concat();
        assert_eq!(find(&bytes, NONCE, 100), Some(133));
        assert_eq!(find(&bytes, NONCE, 101), None, "it names another position");
        assert_eq!(find(bytes.get(34..).unwrap(), NONCE, 134), None);
    }
}
