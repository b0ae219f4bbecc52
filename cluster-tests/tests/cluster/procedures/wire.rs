//! The bytes that nodes say to each other, made by hand. A test that used the database's own types would change with them,
//! and could not say anything that they do not have.
//!
//! A value is `format (1 byte) ‖ fields ‖ CRC-32 (4 bytes, little endian)`. Fields follow one another: a number takes one
//! byte below 251, and more behind a marker; bytes and lists begin with their length; a variant is its number.

use cluster_tests::cluster::Cluster;
use cluster_tests::http::Call;
use cluster_tests::launch::CLUSTER_SECRET;
use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::crypto::tls13::OkmBlock;

/// The limits of what the latest release can read.
#[derive(serde::Deserialize)]
pub(super) struct Protocol {
    /// The newest cluster version that it knows.
    pub(super) cluster_version: u64,
    /// The first number that it has for no effect of a command.
    pub(super) unknown_effect: u64,
    /// The first number that it has for no table.
    pub(super) unknown_table: u64,
    /// The first format of `IDENTITY` that it cannot read.
    pub(super) unknown_identity: u8,
}

impl Protocol {
    pub(super) fn of_release() -> Self {
        serde_json::from_str(&crate::contract::read("interface/protocol.json")).unwrap()
    }
}

/// The format of messages.
pub(super) const FORMAT: u8 = 3;
/// The node that a test plays.
const OWN_ID: u64 = 2;
/// A term that no other node has reached.
const TERM: u64 = 1000;

/// The polynomial of CRC-32, its bits reversed.
const CRC_POLYNOMIAL: u32 = 0xEDB8_8320;

pub(super) fn number(value: u64) -> Vec<u8> {
    match (u8::try_from(value), u16::try_from(value)) {
        (Ok(small @ ..251), _) => vec![small],
        (_, Ok(value)) => [&[251][..], &value.to_le_bytes()].concat(),
        _ => [&[253][..], &value.to_le_bytes()].concat(),
    }
}

pub(super) fn numbers(values: &[u64]) -> Vec<u8> {
    values.iter().flat_map(|value| number(*value)).collect()
}

pub(super) fn bytes(value: &[u8]) -> Vec<u8> {
    [number(value.len() as u64), value.to_vec()].concat()
}

/// A whole value.
pub(super) fn value(format: u8, fields: &[u8]) -> Vec<u8> {
    let content = [&[format][..], fields].concat();
    [&content[..], &crc32(&content).to_le_bytes()].concat()
}

/// A value within a stream.
pub(super) fn frame(value: &[u8]) -> Vec<u8> {
    [&u32::try_from(value.len()).unwrap().to_le_bytes()[..], value].concat()
}

fn crc32(bytes: &[u8]) -> u32 {
    let next = |crc: u32, _| if crc & 1 == 1 { (crc >> 1) ^ CRC_POLYNOMIAL } else { crc >> 1 };
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), next))
}

/// Signs a statement as nodes do, by HMAC-SHA-256. TLS needs that too, so its library has it.
pub(super) fn sign(secret: &str, statement: &str) -> String {
    let suite = TLS13_AES_128_GCM_SHA256.tls13().unwrap();
    let message = format!("kvdb peer 1 {statement}");
    let tag = suite.hkdf_provider.hmac_sign(&OkmBlock::new(secret.as_bytes()), message.as_bytes());
    tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

/// A peer of node 1 of a cluster.
pub(super) struct Peer {
    url: String,
    /// The statement of its requests.
    pub(super) statement: String,
}

impl Peer {
    /// Asks the node who it is.
    pub(super) async fn meet(cluster: &Cluster) -> Self {
        let url = format!("http://{}", cluster.peer(1));
        let stranger = Peer { url: url.clone(), statement: format!("- {OWN_ID} - -") };
        let hello = stranger.post(cluster, "/peer/hello", value(FORMAT, &[])).expect(200).await;
        // The format, the variant of success, and the node id come first.
        let instance = text_at(&hello.body, 3);
        let cluster_id = text_at(&hello.body, 3 + 1 + instance.len() + 1);
        Peer { url, statement: format!("{cluster_id} {OWN_ID} 1 {instance}") }
    }

    /// The same peer, with more words in its statement.
    pub(super) fn saying_more(&self, words: &str) -> Self {
        Peer { url: self.url.clone(), statement: format!("{} {words}", self.statement) }
    }

    /// Begins a request that is signed with the cluster secret.
    pub(super) fn post(&self, cluster: &Cluster, path: &str, body: Vec<u8>) -> Call {
        let signature = sign(CLUSTER_SECRET, &self.statement);
        self.post_unsigned(cluster, path, body).header("x-kvdb-peer-signature", &signature)
    }

    /// The same without a signature.
    pub(super) fn post_unsigned(&self, cluster: &Cluster, path: &str, body: Vec<u8>) -> Call {
        let call = cluster.http.post(format!("{}{path}", self.url), body);
        call.header("x-kvdb-peer", &self.statement)
    }
}

/// A short text behind its length.
fn text_at(bytes: &[u8], start: usize) -> String {
    let (length, text) = bytes.get(start..).unwrap().split_first().unwrap();
    String::from_utf8(text.get(..usize::from(*length)).unwrap().to_vec()).unwrap()
}

/// A leader's entries, each the body of one, behind the entry `last` (term and index). `committed` of them are.
pub(super) fn append(last: (u64, u64), entries: &[Vec<u8>], committed: u64) -> Vec<u8> {
    const SOME: u64 = 1;
    let mut fields = numbers(&[TERM, OWN_ID, 1, SOME, last.0, last.1, entries.len() as u64]);
    for (index, body) in (last.1 + 1..).zip(entries) {
        fields.extend(numbers(&[TERM, index]));
        fields.extend(body);
    }
    match committed {
        0 => fields.extend(numbers(&[SOME, last.0, last.1])),
        _ => fields.extend(numbers(&[SOME, TERM, last.1 + committed])),
    }
    value(FORMAT, &fields)
}

/// The body of an entry: a command on a bucket, for the state that the command `previous` (term and number) made.
pub(super) fn command(bucket: u64, previous: (u64, u64), effect: &[u8]) -> Vec<u8> {
    const COMMAND: u64 = 1;
    let (now, seed, replaced) = (0, 0, 0);
    let mut fields = numbers(&[bucket, previous.0, previous.1, TERM, 1, now, seed, replaced]);
    fields.extend(effect);
    [number(COMMAND), bytes(&value(FORMAT, &fields))].concat()
}

/// An effect that sets one row.
pub(super) fn write(table: u64, name: &[u8], row: &[u8]) -> Vec<u8> {
    const WRITE: u64 = 0;
    const SOME: u64 = 1;
    [numbers(&[WRITE, 1, table]), bytes(name), number(SOME), bytes(row)].concat()
}
