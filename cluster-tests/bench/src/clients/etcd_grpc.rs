//! Client of etcd over gRPC. Like etcd's own clients, several callers share each of a few channels.

use std::cell::RefCell;
use std::time::Duration;

use kvdb::cli::bench::generator::Client;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic_prost::ProstCodec;

use super::etcd_messages::{
    KeyValue, LeaseGrantRequest, LeaseGrantResponse, LockRequest, LockResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, TxnRequest, TxnResponse, UnlockRequest,
    UnlockResponse, get, put, unchanged,
};
use super::input::{Operation, RandomData, VALUE_BYTES, account, key, sized_key};

/// Maximum number of channels in a run; more clients share them.
pub const CHANNELS_MAX: usize = 8;
/// Maximum number of attempts of one transfer, each a compare-and-swap.
const TRIES_MAX: usize = 1000;

/// A gRPC channel to a member of etcd; clones share it.
#[derive(Clone)]
pub struct EtcdChannel {
    grpc: Grpc<Channel>,
}

impl EtcdChannel {
    /// Creates a channel, which connects at the first call. Needs a tokio runtime.
    pub fn new(url: &str) -> Result<Self, String> {
        let endpoint = Endpoint::from_shared(url.to_owned()).map_err(|e| format!("{url}: {e}"))?;
        Ok(EtcdChannel { grpc: Grpc::new(endpoint.tcp_nodelay(true).connect_lazy()) })
    }

    async fn unary<Q, A>(&mut self, method: &'static str, request: Q) -> Result<A, String>
    where
        Q: prost::Message + Send + Sync + 'static,
        A: prost::Message + Default + Send + Sync + 'static,
    {
        self.grpc.ready().await.map_err(|e| format!("etcd: {e}"))?;
        let path = method.parse().map_err(|_| format!("{method}: no path"))?;
        let codec: ProstCodec<Q, A> = ProstCodec::default();
        let answer = self.grpc.unary(tonic::Request::new(request), path, codec).await;
        answer.map(tonic::Response::into_inner).map_err(|e| format!("etcd: {e}"))
    }

    /// Sets a key.
    pub async fn put(&mut self, key: &str, value: &str) -> Result<(), String> {
        let request = PutRequest { key: key.into(), value: value.into() };
        let answer: PutResponse = self.unary("/etcdserverpb.KV/Put", request).await?;
        match answer.header {
            Some(header) if header.revision > 0 => Ok(()),
            _ => Err("etcd: a put without a revision".to_owned()),
        }
    }

    /// Reads a key, linearizable.
    pub async fn get(&mut self, key: &str) -> Result<KeyValue, String> {
        let request = RangeRequest { key: key.into(), ..RangeRequest::default() };
        let answer: RangeResponse = self.unary("/etcdserverpb.KV/Range", request).await?;
        let missing = || format!("etcd: `{key}` is not there");
        answer.kvs.into_iter().next().ok_or_else(missing)
    }

    /// Runs a transaction; the answer says whether its conditions held.
    pub async fn transact(&mut self, request: TxnRequest) -> Result<TxnResponse, String> {
        self.unary("/etcdserverpb.KV/Txn", request).await
    }

    /// Reads both accounts in one transaction, writes both in a second if neither has changed, and else
    /// starts again.
    async fn transfer(&mut self, from: &str, to: &str) -> Result<(), String> {
        for _ in 0..TRIES_MAX {
            let both = TxnRequest { compare: Vec::new(), success: vec![get(from), get(to)] };
            let found = self.transact(both).await?;
            let mut balances = found.responses.iter().map(balance);
            let (Some(Ok(have)), Some(Ok(there))) = (balances.next(), balances.next()) else {
                return Err("etcd: an account is missing".to_owned());
            };
            let write = TxnRequest {
                compare: vec![unchanged(from, have.1), unchanged(to, there.1)],
                success: vec![
                    put(from, (have.0 - 1).to_string()),
                    put(to, (there.0 + 1).to_string()),
                ],
            };
            if self.transact(write).await?.succeeded {
                return Ok(());
            }
        }
        Err(format!("etcd: a transfer did not get through in {TRIES_MAX} tries"))
    }
}

/// Returns the balance of an account and the revision of its last change.
fn balance(found: &super::etcd_messages::ResponseOp) -> Result<(i64, i64), String> {
    let kv = found.range.as_ref().and_then(|range| range.kvs.first()).ok_or("no account")?;
    let value = std::str::from_utf8(&kv.value).map_err(|e| e.to_string())?;
    let value = value.parse().map_err(|_| format!("no balance: {value}"))?;
    Ok((value, kv.mod_revision))
}

/// The channels of a run, created as clients connect.
pub struct Channels {
    urls: Vec<String>,
    clients: usize,
    made: RefCell<Vec<EtcdChannel>>,
}

impl Channels {
    /// Shares channels between this number of clients, and between the members in turn.
    pub fn new(urls: Vec<String>, clients: usize) -> Self {
        Channels { urls, clients, made: RefCell::new(Vec::new()) }
    }

    /// Returns the channel of a client.
    pub fn of(&self, client: usize) -> Result<EtcdChannel, String> {
        // Each member gets the same number of channels: three members get nine, if there are enough clients.
        let most = CHANNELS_MAX.next_multiple_of(self.urls.len().max(1));
        let channel = client % self.clients.min(most).max(1);
        let mut made = self.made.borrow_mut();
        while made.len() <= channel {
            let url = self.urls.get(made.len() % self.urls.len().max(1)).ok_or("no member")?;
            made.push(EtcdChannel::new(url)?);
        }
        made.get(channel).cloned().ok_or_else(|| "no channel".to_owned())
    }
}

/// One client.
pub struct EtcdClient {
    etcd: EtcdChannel,
    operation: Operation,
    random: RandomData,
}

impl EtcdClient {
    /// Creates a client of this channel.
    pub fn new(etcd: EtcdChannel, operation: Operation, random: RandomData) -> Self {
        EtcdClient { etcd, operation, random }
    }
}

impl Client for EtcdClient {
    async fn call(&mut self, _serial: u64) -> Result<(), String> {
        match self.operation {
            Operation::Put(keys) => {
                let key = key(self.random.below(keys));
                self.etcd.put(&key, self.random.value()).await
            }
            Operation::Get(keys) => {
                let found = self.etcd.get(&key(self.random.below(keys))).await?;
                let bytes = found.value.len();
                let right = bytes == VALUE_BYTES;
                if right { Ok(()) } else { Err(format!("etcd: a value of {bytes} bytes")) }
            }
            Operation::PutSized(keys, bytes) => {
                let key = sized_key(self.random.below(keys));
                self.etcd.put(&key, self.random.value_of(bytes)).await
            }
            Operation::Transfer(accounts) => {
                let (from, to) = self.random.pair(accounts);
                self.etcd.transfer(&account(from), &account(to)).await
            }
            Operation::PutOnce(_) => Err("etcd has no idempotency keys".to_owned()),
            Operation::HotTransfer(_) | Operation::Script(..) => {
                Err("etcd runs no scripts".to_owned())
            }
        }
    }
}

/// A client whose call waits for a lock, and releases it at once.
pub struct EtcdContender {
    etcd: EtcdChannel,
    lease: i64,
}

impl EtcdContender {
    /// Creates a contender with a lease of its own, which it never renews.
    pub async fn new(mut etcd: EtcdChannel, ttl: Duration) -> Result<Self, String> {
        let request = LeaseGrantRequest { ttl: i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX) };
        let lease: LeaseGrantResponse =
            etcd.unary("/etcdserverpb.Lease/LeaseGrant", request).await?;
        if lease.id == 0 {
            return Err("etcd: a lease without an ID".to_owned());
        }
        Ok(EtcdContender { etcd, lease: lease.id })
    }
}

impl Client for EtcdContender {
    async fn call(&mut self, _serial: u64) -> Result<(), String> {
        let request = LockRequest { name: b"contended".to_vec(), lease: self.lease };
        let grant: LockResponse = self.etcd.unary("/v3lockpb.Lock/Lock", request).await?;
        let request = UnlockRequest { key: grant.key };
        let release: UnlockResponse = self.etcd.unary("/v3lockpb.Lock/Unlock", request).await?;
        release.header.map(drop).ok_or_else(|| "etcd: an unlock without a header".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn channels_are_shared_evenly() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let _inside = runtime.enter();
        let urls: Vec<String> = (1..=3).map(|n| format!("http://127.0.0.1:{n}")).collect();
        for (members, clients, expected) in [(1, 64, 8), (1, 4, 4), (3, 64, 9), (3, 1, 1)] {
            let channels = Channels::new(urls[..members].to_vec(), clients);
            for client in 0..clients {
                channels.of(client).unwrap();
            }
            assert_eq!(
                channels.made.borrow().len(),
                expected,
                "{members} members, {clients} clients"
            );
        }
    }
}
