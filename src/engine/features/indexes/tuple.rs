//! Encodes values so that their bytes sort as the values do, and no encoding is a prefix of another.
//!
//! | Value | Bytes |
//! |---|---|
//! | `null`, `false`, `true` | `01`, `02`, `03` |
//! | number | `04`, the nearest float (8), the exact difference from it (2) |
//! | string | `05`, each byte plus one, `00` |
//!
//! These bytes are on disk: never change them.

use std::borrow::Cow;

const NULL: u8 = 1;
const FALSE: u8 = 2;
const TRUE: u8 = 3;
const NUMBER: u8 = 4;
const TEXT: u8 = 5;
const NUMBER_BYTES: usize = 11;

/// A value that an index can hold.
#[derive(Clone, Debug, PartialEq)]
pub enum Scalar<'v> {
    /// `null`, or a missing field.
    Null,
    /// `false` or `true`.
    Bool(bool),
    /// An integer of 64 bits, signed or not.
    Int(i128),
    /// A finite float.
    Float(f64),
    /// A string. One that is not UTF-8 equals no stored value.
    Text(Cow<'v, [u8]>),
}

impl Scalar<'_> {
    /// Returns true if this is a number or a string, and the first value of a tuple has another type.
    pub(super) fn differs_in_type(&self, tuple: &[u8]) -> bool {
        match self {
            Scalar::Null | Scalar::Bool(_) => false,
            Scalar::Int(_) | Scalar::Float(_) => tuple.first() != Some(&NUMBER),
            Scalar::Text(_) => tuple.first() != Some(&TEXT),
        }
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Scalar::Null => out.push(NULL),
            Scalar::Bool(false) => out.push(FALSE),
            Scalar::Bool(true) => out.push(TRUE),
            Scalar::Int(int) => {
                let nearest = *int as f64;
                // Floats below 2^64 are at most 2048 apart.
                encode_number(nearest, (int - nearest as i128) as i16, out);
            }
            Scalar::Float(float) => encode_number(*float, 0, out),
            Scalar::Text(text) => encode_text(text, out),
        }
    }
}

fn encode_number(nearest: f64, difference: i16, out: &mut Vec<u8>) {
    // The addition turns -0 into 0.
    let bits = (nearest + 0.0).to_bits();
    let ordered = if bits >> 63 == 0 { bits | 1 << 63 } else { !bits };
    out.push(NUMBER);
    out.extend_from_slice(&ordered.to_be_bytes());
    out.extend_from_slice(&(difference.cast_unsigned() ^ 1 << 15).to_be_bytes());
}

pub(super) fn encode_text(text: &[u8], out: &mut Vec<u8>) {
    out.push(TEXT);
    // UTF-8 has no byte above F4.
    out.extend(text.iter().map(|byte| byte.saturating_add(1)));
    out.push(0);
}

/// Skips this many values. Returns the rest, and true if one of them is `null`.
pub(super) fn skip(mut bytes: &[u8], values: usize) -> Option<(&[u8], bool)> {
    let mut has_null = false;
    for _ in 0..values {
        let length = match *bytes.first()? {
            NULL | FALSE | TRUE => 1,
            NUMBER => NUMBER_BYTES,
            TEXT => memchr::memchr(0, bytes)? + 1,
            _ => return None,
        };
        has_null |= bytes.first() == Some(&NULL);
        bytes = bytes.get(length..)?;
    }
    Some((bytes, has_null))
}
