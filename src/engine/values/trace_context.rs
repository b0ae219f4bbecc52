//! The HTTP request that caused a call, a job or an outbound request.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The header with a [`RequestId`], in responses and in outbound requests.
pub const REQUEST_ID: &str = "x-kvdb-request-id";
/// The header of W3C Trace Context.
pub const TRACEPARENT: &str = "traceparent";
/// The flags of a trace that are defined: sampled, and random.
const KNOWN_FLAGS: u8 = 0b11;

/// The ID that a node gives a client's request. Its text has 16 hex digits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestId(pub u64);

impl RequestId {
    /// Reads the text of an ID.
    pub fn parse(text: &[u8]) -> Option<Self> {
        lower_hex(text).map(|bytes| RequestId(u64::from_be_bytes(bytes)))
    }

    /// Its text, without an allocation.
    pub fn digits(self) -> [u8; 16] {
        let mut digits = [0; 16];
        // It fails only if the lengths do not match.
        let _ = hex::encode_to_slice(self.0.to_be_bytes(), &mut digits);
        digits
    }
}

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// A valid `traceparent`. KVdb records no spans, so it passes on the caller's span as the parent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceParent {
    trace: [u8; 16],
    parent: [u8; 8],
    flags: u8,
}

impl TraceParent {
    /// Reads the header. Returns `None` if W3C Trace Context says to ignore it.
    pub fn parse(header: &[u8]) -> Option<Self> {
        let mut fields = header.trim_ascii().split(|byte| *byte == b'-');
        let [version] = lower_hex(fields.next()?)?;
        let (trace, parent) = (lower_hex(fields.next()?)?, lower_hex(fields.next()?)?);
        let [flags] = lower_hex(fields.next()?)?;
        // Later versions may add fields.
        let is_complete = version > 0 || fields.next().is_none();
        (is_complete && version != u8::MAX && trace != [0; 16] && parent != [0; 8])
            .then_some(TraceParent { trace, parent, flags: flags & KNOWN_FLAGS })
    }

    /// The ID of the trace.
    pub fn trace_id(&self) -> String {
        hex::encode(self.trace)
    }
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "00-{}-{}-{:02x}", self.trace_id(), hex::encode(self.parent), self.flags)
    }
}

fn lower_hex<const N: usize>(digits: &[u8]) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    hex::decode_to_slice(digits, &mut bytes).ok()?;
    (!digits.iter().any(u8::is_ascii_uppercase)).then_some(bytes)
}

/// A request, as far as the work that it caused remembers it. Jobs store it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TraceContext {
    /// Its ID.
    pub request: RequestId,
    /// The trace that it belongs to.
    pub trace: Option<TraceParent>,
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    const PARENT: &str = "00f067aa0ba902b7";

    fn passed_on(header: &str) -> Option<String> {
        let header = header.replace('T', TRACE).replace('P', PARENT);
        let passed = TraceParent::parse(header.as_bytes())?.to_string();
        Some(passed.replace(TRACE, "T").replace(PARENT, "P"))
    }

    #[test]
    fn a_traceparent_is_read_as_the_standard_says() {
        let digits = "00-12345678901234567890123456789012-1234567890123456-00";
        for (sent, passed) in [
            ("00-T-P-01", "00-T-P-01"),
            (" 00-T-P-03\t", "00-T-P-03"),
            ("00-T-P-ff", "00-T-P-03"),
            ("cc-T-P-00-later", "00-T-P-00"),
            (digits, digits),
        ] {
            assert_eq!(passed_on(sent).as_deref(), Some(passed));
        }
        let (no_trace, upper) = ("0".repeat(32), TRACE.to_uppercase());
        for ignored in [
            "",
            "00-T-P",
            "00-T-P-01-more",
            "00-T-P-1",
            "00-T-P-+1",
            "ff-T-P-01",
            "00-T-0000000000000000-01",
            "00-T-P-01, 00-T-P-01",
            "00-T-P-\u{e9}",
            &format!("00-{no_trace}-P-01"),
            &format!("00-{upper}-P-01"),
        ] {
            assert_eq!(passed_on(ignored), None, "{ignored}");
        }
    }

    #[test]
    fn an_id_has_one_text() {
        let id = RequestId(0xab);
        assert_eq!((&id.digits(), &*id.to_string()), (b"00000000000000ab", "00000000000000ab"));
        assert_eq!(RequestId::parse(&id.digits()), Some(id));
        assert_eq!(RequestId::parse(b"ab"), None);
    }
}
