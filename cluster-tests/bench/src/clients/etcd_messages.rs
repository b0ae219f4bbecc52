//! The messages of etcd's protocol that are used here.
//!
//! Numbers and types are those of etcd's `rpc.proto`, `kv.proto` and `v3lock.proto`, version 3. Reading skips
//! all other fields, as usual in protocol buffers.

use prost::{Message, Oneof};

/// A stored key.
#[derive(Clone, PartialEq, Message)]
pub struct KeyValue {
    /// The key.
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    /// Revision of its last write.
    #[prost(int64, tag = "3")]
    pub mod_revision: i64,
    /// The value.
    #[prost(bytes = "vec", tag = "5")]
    pub value: Vec<u8>,
}

/// Header of every answer.
#[derive(Clone, PartialEq, Message)]
pub struct ResponseHeader {
    /// Revision of the store.
    #[prost(int64, tag = "3")]
    pub revision: i64,
}

/// Reads a key.
#[derive(Clone, PartialEq, Message)]
pub struct RangeRequest {
    /// The key.
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    /// Read the state of this member, instead of a linearizable read.
    #[prost(bool, tag = "7")]
    pub serializable: bool,
}

/// Answer to [`RangeRequest`].
#[derive(Clone, PartialEq, Message)]
pub struct RangeResponse {
    /// The header.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// The keys that were found.
    #[prost(message, repeated, tag = "2")]
    pub kvs: Vec<KeyValue>,
}

/// Sets a key.
#[derive(Clone, PartialEq, Message)]
pub struct PutRequest {
    /// The key.
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
    /// The value.
    #[prost(bytes = "vec", tag = "2")]
    pub value: Vec<u8>,
}

/// Answer to [`PutRequest`].
#[derive(Clone, PartialEq, Message)]
pub struct PutResponse {
    /// The header.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
}

/// A condition of a transaction: the key was last written at this revision.
#[derive(Clone, PartialEq, Message)]
pub struct Compare {
    /// Comparison operator; 0 is "equal".
    #[prost(int32, tag = "1")]
    pub result: i32,
    /// Property that is compared: [`MOD`].
    #[prost(int32, tag = "2")]
    pub target: i32,
    /// The key.
    #[prost(bytes = "vec", tag = "3")]
    pub key: Vec<u8>,
    /// Value to compare with. It is part of a `oneof`, so a 0 is encoded as well.
    #[prost(int64, optional, tag = "6")]
    pub mod_revision: Option<i64>,
}

/// Compares the revision of a key's last write.
pub const MOD: i32 = 2;

/// An operation of a transaction.
#[derive(Clone, PartialEq, Message)]
pub struct RequestOp {
    /// The operation.
    #[prost(oneof = "Operation", tags = "1, 2")]
    pub request: Option<Operation>,
}

/// An operation of a transaction.
#[derive(Clone, PartialEq, Oneof)]
pub enum Operation {
    /// Reads a key.
    #[prost(message, tag = "1")]
    Range(RangeRequest),
    /// Sets a key.
    #[prost(message, tag = "2")]
    Put(PutRequest),
}

/// Result of an operation that reads. The results of other operations are skipped.
#[derive(Clone, PartialEq, Message)]
pub struct ResponseOp {
    /// The keys that were found.
    #[prost(message, optional, tag = "1")]
    pub range: Option<RangeResponse>,
}

/// Conditions, and the operations to run if all hold.
#[derive(Clone, PartialEq, Message)]
pub struct TxnRequest {
    /// The conditions.
    #[prost(message, repeated, tag = "1")]
    pub compare: Vec<Compare>,
    /// The operations.
    #[prost(message, repeated, tag = "2")]
    pub success: Vec<RequestOp>,
}

/// Answer to [`TxnRequest`].
#[derive(Clone, PartialEq, Message)]
pub struct TxnResponse {
    /// The header.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
    /// True if the conditions held.
    #[prost(bool, tag = "2")]
    pub succeeded: bool,
    /// Result of each operation.
    #[prost(message, repeated, tag = "3")]
    pub responses: Vec<ResponseOp>,
}

/// Creates a lease.
#[derive(Clone, PartialEq, Message)]
pub struct LeaseGrantRequest {
    /// Its lifetime in seconds.
    #[prost(int64, tag = "1")]
    pub ttl: i64,
}

/// Answer to [`LeaseGrantRequest`].
#[derive(Clone, PartialEq, Message)]
pub struct LeaseGrantResponse {
    /// The ID of the lease.
    #[prost(int64, tag = "2")]
    pub id: i64,
}

/// Waits for a lock.
#[derive(Clone, PartialEq, Message)]
pub struct LockRequest {
    /// The name of the lock.
    #[prost(bytes = "vec", tag = "1")]
    pub name: Vec<u8>,
    /// The lease that owns it. Requests with the same lease share the lock.
    #[prost(int64, tag = "2")]
    pub lease: i64,
}

/// Answer to [`LockRequest`].
#[derive(Clone, PartialEq, Message)]
pub struct LockResponse {
    /// The key that exists while the lock is held.
    #[prost(bytes = "vec", tag = "2")]
    pub key: Vec<u8>,
}

/// Releases a lock.
#[derive(Clone, PartialEq, Message)]
pub struct UnlockRequest {
    /// The key from the [`LockResponse`].
    #[prost(bytes = "vec", tag = "1")]
    pub key: Vec<u8>,
}

/// Answer to [`UnlockRequest`].
#[derive(Clone, PartialEq, Message)]
pub struct UnlockResponse {
    /// The header.
    #[prost(message, optional, tag = "1")]
    pub header: Option<ResponseHeader>,
}

/// Creates an operation that reads a key.
pub fn get(key: &str) -> RequestOp {
    let range = RangeRequest { key: key.into(), ..RangeRequest::default() };
    RequestOp { request: Some(Operation::Range(range)) }
}

/// Creates an operation that sets a key.
pub fn put(key: &str, value: impl Into<Vec<u8>>) -> RequestOp {
    let put = PutRequest { key: key.into(), value: value.into() };
    RequestOp { request: Some(Operation::Put(put)) }
}

/// Creates the condition that a key was last written at a revision.
pub fn unchanged(key: &str, mod_revision: i64) -> Compare {
    Compare { result: 0, target: MOD, key: key.into(), mod_revision: Some(mod_revision) }
}

#[cfg(test)]
mod tests {
    use super::*;

    // The bytes follow from the encoding's rules by hand: (number << 3 | wire type), length, content.

    #[test]
    fn put_is_encoded_as_etcd_reads_it() {
        let put = PutRequest { key: b"k".into(), value: b"vv".into() };
        assert_eq!(put.encode_to_vec(), [0x0a, 1, b'k', 0x12, 2, b'v', b'v']);
    }

    #[test]
    fn transaction_is_encoded_as_etcd_reads_it() {
        let txn = TxnRequest {
            compare: vec![unchanged("k", 300)],
            success: vec![get("k"), put("k", "v")],
        };
        #[rustfmt::skip]
        let expected = [
            0x0a, 8, 0x10, 2, 0x1a, 1, b'k', 0x30, 0xac, 0x02, // compare: target MOD, key, revision 300
            0x12, 5, 0x0a, 3, 0x0a, 1, b'k',                   // success: range
            0x12, 8, 0x12, 6, 0x0a, 1, b'k', 0x12, 1, b'v',    // success: put
        ];
        assert_eq!(txn.encode_to_vec(), expected);
    }

    #[test]
    fn answer_of_a_transaction_is_read() {
        #[rustfmt::skip]
        let bytes: &[u8] = &[
            0x0a, 4, 0x08, 9, 0x18, 7,  // header: a cluster id that nobody asks for, revision 7
            0x10, 1,                    // succeeded
            0x1a, 13, 0x0a, 11, 0x12, 9, // a range's key and value
            0x0a, 1, b'k', 0x18, 5, 0x2a, 2, b'4', b'2',
        ];
        let txn = TxnResponse::decode(bytes).unwrap();
        assert!(txn.succeeded);
        assert_eq!(txn.header.unwrap().revision, 7);
        let found = &txn.responses[0].range.as_ref().unwrap().kvs[0];
        assert_eq!((found.mod_revision, found.value.as_slice()), (5, &b"42"[..]));
    }
}
