//! Converts a file to UTF-8 without changing its text silently.

use std::io::{self, BufRead, Cursor, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

/// Bytes of UTF-8 that are decoded at a time.
const PIECE_BYTES: usize = 64 << 10;

/// Returns a file's text as UTF-8. A byte order mark overrides `encoding`. Invalid UTF-8 passes through, so that the parsers
/// can name its record; bytes that another encoding lacks are an error.
pub(super) fn decode<'f>(
    mut file: impl BufRead + 'f,
    encoding: Option<&'static Encoding>,
) -> io::Result<Box<dyn Read + 'f>> {
    let (encoding, mark) =
        Encoding::for_bom(file.fill_buf()?).unwrap_or((encoding.unwrap_or(UTF_8), 0));
    file.consume(mark);
    if encoding == UTF_8 {
        return Ok(Box::new(file));
    }
    let decoder = Some(encoding.new_decoder_without_bom_handling());
    Ok(Box::new(Decoded { file, decoder, piece: Cursor::default(), line: 1 }))
}

struct Decoded<R> {
    file: R,
    /// `None` after the end of the file.
    decoder: Option<Decoder>,
    piece: Cursor<Vec<u8>>,
    line: usize,
}

impl<R: BufRead> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.piece.fill_buf()?.is_empty()
            && let Some(decoder) = &mut self.decoder
        {
            let (bytes, mut piece) = (self.file.fill_buf()?, vec![0; PIECE_BYTES]);
            let is_last = bytes.is_empty();
            let (result, read, written) =
                decoder.decode_to_utf8_without_replacement(bytes, &mut piece, is_last);
            self.file.consume(read);
            piece.truncate(written);
            self.line += memchr::memchr_iter(b'\n', &piece).count();
            if let DecoderResult::Malformed(..) = result {
                return Err(io::Error::other(format!(
                    "line {}: it is not valid {}: check --encoding, and that the file is complete",
                    self.line,
                    decoder.encoding().name()
                )));
            }
            self.piece = Cursor::new(piece);
            self.decoder.take_if(|_| is_last);
        }
        self.piece.read(buffer)
    }
}
