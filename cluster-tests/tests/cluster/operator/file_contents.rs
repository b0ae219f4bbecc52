//! Finds a text in the files of a node, in every encoding that hides it from `grep`.

use std::fs;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;

/// The byte that follows a block of a table file that is compressed with LZ4.
const LZ4: u8 = 4;

/// All files below a directory, with their bytes.
pub(super) fn files_below(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        match fs::read(entry.path()) {
            Ok(bytes) => files.push((entry.path(), bytes)),
            Err(_) => files.extend(files_below(&entry.path())),
        }
    }
    files.sort();
    files
}

/// The same, with the compressed blocks of each table file appended in the clear.
pub(super) fn decoded_files_below(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = files_below(directory);
    for (_, bytes) in files.iter_mut().filter(|(path, _)| path.extension() == Some("sst".as_ref()))
    {
        // Trying every offset needs no knowledge of the file's index.
        let blocks: Vec<_> = (0..bytes.len()).filter_map(|at| lz4_block(&bytes[at..])).collect();
        bytes.extend(blocks.concat());
    }
    files
}

/// Decompresses the block at the start of these bytes, if there is one: its size as a varint, and then LZ4's sequences.
fn lz4_block(bytes: &[u8]) -> Option<Vec<u8>> {
    let mut input = bytes.iter().copied();
    let mut size = 0;
    for shift in [0, 7, 14] {
        let byte = input.next()?;
        size |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            break;
        }
    }
    let length = |first: u8, input: &mut dyn Iterator<Item = u8>| {
        let (mut length, mut goes_on) = (usize::from(first), first == 15);
        while goes_on {
            let more = input.next()?;
            (length, goes_on) = (length + usize::from(more), more == 255);
        }
        Some(length)
    };
    let mut block = Vec::new();
    while block.len() < size {
        let token = input.next()?;
        let literals = length(token >> 4, &mut input)?;
        block.extend(input.by_ref().take(literals));
        if block.len() < size {
            let distance = usize::from(u16::from_le_bytes([input.next()?, input.next()?]));
            let start = block.len().checked_sub(distance).filter(|_| distance > 0)?;
            for at in start..start + length(token & 15, &mut input)? + 4 {
                block.push(block[at]);
            }
        }
    }
    (block.len() == size && input.next()? == LZ4).then_some(block)
}

/// Returns true if the bytes have a text: plain or as an index stores it, each also in hex and in base64. The first letters may
/// be missing, because a table file omits those that a key shares with the one before.
pub(super) fn has_text(bytes: &[u8], text: &str) -> bool {
    let plain = text.as_bytes()[4..].to_vec();
    let indexed = plain.iter().map(|byte| byte + 1).collect();
    [plain, indexed].into_iter().any(|form: Vec<u8>| {
        let hex = form.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().concat();
        let mut encodings = vec![hex.to_uppercase(), hex];
        encodings.extend((0..3).map(|skip| BASE64_URL_SAFE_NO_PAD.encode(&form[skip..skip + 9])));
        let has = |needle: &[u8]| memchr::memmem::find(bytes, needle).is_some();
        has(&form) || encodings.iter().any(|encoded| has(encoded.as_bytes()))
    })
}
