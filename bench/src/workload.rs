//! Workload definitions: keys, values, requests, and the checks that a response must pass to be counted.
//!
//! Invariants:
//!
//! - The same seed and client number produce the same requests.
//! - A read that does not return the expected keys is an error, so an empty store cannot appear fast.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use prost::Message as _;
use quorate_etcd3_wire::etcdserverpb::{
    PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse, request_op,
};
use rand::rngs::SmallRng;
use rand::{Rng as _, RngCore as _, SeedableRng as _};

use crate::client::{Rpc, encode_frame};

/// The number of digits in a key's number.
const KEY_DIGITS: usize = 9;
/// The number of keys that share the prefix of a prefix range.
pub const KEYS_PER_PREFIX: u64 = 100;
const DIGITS_AFTER_PREFIX: usize = 2;
const KEY_PREFIX: &str = "/bench/";
/// Values are slices of this many random bytes, so that compression gains nothing.
const VALUE_POOL_BYTES: usize = 1 << 20;
/// The number of puts per transaction of the initial fill. etcd allows up to 128.
pub const FILL_BATCH: u64 = 100;

/// The type of request that a workload sends.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Operation {
    Put,
    /// Reads one key.
    Get {
        serializable: bool,
    },
    /// Reads up to `limit` keys with one prefix.
    PrefixRange {
        limit: u32,
        serializable: bool,
    },
    /// Reads the first key and the total key count.
    Count,
    /// Gets with probability `read_percent`, and puts otherwise.
    Mixed {
        read_percent: u8,
        serializable: bool,
    },
    /// Transactions of [`FILL_BATCH`] puts.
    Fill,
}

/// The order in which keys are used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyOrder {
    Random,
    /// Ascending across all clients, wrapping around at the end of the key space.
    Sequential,
}

/// A workload definition shared by all clients.
#[derive(Clone, Debug)]
pub struct Workload {
    pub operation: Operation,
    pub order: KeyOrder,
    /// The number of keys.
    pub keys: u64,
    pub value_size_bytes: usize,
    pub seed: u64,
    next_key: Arc<AtomicU64>,
    values: Bytes,
}

/// Whether a request reads or writes. Their latencies are recorded separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    Read,
    Write,
}

/// An encoded request.
#[derive(Debug)]
pub struct PreparedRequest {
    pub rpc: Rpc,
    pub kind: RequestKind,
    pub message: Bytes,
    /// The number of keys that the response must contain.
    keys_expected: usize,
}

/// The sequence of requests of one client.
#[derive(Debug)]
pub struct RequestSequence {
    workload: Workload,
    random: SmallRng,
}

impl Workload {
    /// Creates a workload.
    ///
    /// # Panics
    /// Panics if `keys` is 0 or exceeds what the key digits can represent, or if the value size exceeds 1
    /// MiB.
    #[must_use]
    pub fn new(operation: Operation, order: KeyOrder, keys: u64, value_size_bytes: usize, seed: u64) -> Self {
        assert!(
            keys > 0 && keys <= 10_u64.pow(KEY_DIGITS as u32),
            "the number of keys must be between 1 and 10^9, but is {keys}"
        );
        assert!(
            value_size_bytes <= VALUE_POOL_BYTES,
            "values must be at most 1 MiB, but the size is {value_size_bytes} bytes"
        );
        let mut values = vec![0; 2 * VALUE_POOL_BYTES];
        SmallRng::seed_from_u64(seed).fill_bytes(&mut values);
        Self {
            operation,
            order,
            keys,
            value_size_bytes,
            seed,
            next_key: Arc::default(),
            values: Bytes::from(values),
        }
    }

    /// Returns the request sequence of client number `client`.
    #[must_use]
    pub fn requests(&self, client: u64) -> RequestSequence {
        let seed = self.seed ^ (client + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        RequestSequence { workload: self.clone(), random: SmallRng::seed_from_u64(seed) }
    }
}

impl RequestSequence {
    /// Returns the next request.
    pub fn next(&mut self) -> PreparedRequest {
        match self.workload.operation {
            Operation::Put => self.put(),
            Operation::Get { serializable } => self.get(serializable),
            Operation::PrefixRange { limit, serializable } => self.prefix_range(limit, serializable),
            Operation::Mixed { read_percent, serializable } => {
                if self.random.random_range(0..100) < read_percent {
                    self.get(serializable)
                } else {
                    self.put()
                }
            }
            Operation::Count => {
                let request = RangeRequest {
                    key: key(0),
                    range_end: Bytes::from_static(b"\0"),
                    limit: 1,
                    ..RangeRequest::default()
                };
                PreparedRequest {
                    rpc: Rpc::Range,
                    kind: RequestKind::Read,
                    message: encode_frame(&request),
                    keys_expected: 1,
                }
            }
            Operation::Fill => self.fill(),
        }
    }

    fn put(&mut self) -> PreparedRequest {
        let request =
            PutRequest { key: key(self.key_number()), value: self.value(), ..PutRequest::default() };
        PreparedRequest {
            rpc: Rpc::Put,
            kind: RequestKind::Write,
            message: encode_frame(&request),
            keys_expected: 0,
        }
    }

    fn get(&mut self, serializable: bool) -> PreparedRequest {
        let request = RangeRequest { key: key(self.key_number()), serializable, ..RangeRequest::default() };
        PreparedRequest {
            rpc: Rpc::Range,
            kind: RequestKind::Read,
            message: encode_frame(&request),
            keys_expected: 1,
        }
    }

    fn prefix_range(&mut self, limit: u32, serializable: bool) -> PreparedRequest {
        let number = self.key_number();
        let first = key(number);
        let prefix = first.slice(..first.len() - DIGITS_AFTER_PREFIX);
        let mut end = prefix.to_vec();
        *end.last_mut().expect("a prefix is not empty") += 1;
        let request = RangeRequest {
            key: prefix,
            range_end: end.into(),
            limit: i64::from(limit),
            serializable,
            ..RangeRequest::default()
        };
        let start = number - number % KEYS_PER_PREFIX;
        let stored = KEYS_PER_PREFIX.min(self.workload.keys - start);
        let expected = if limit == 0 { stored } else { stored.min(u64::from(limit)) };
        let keys_expected = usize::try_from(expected).expect("a prefix covers at most 100 keys");
        PreparedRequest {
            rpc: Rpc::Range,
            kind: RequestKind::Read,
            message: encode_frame(&request),
            keys_expected,
        }
    }

    fn fill(&mut self) -> PreparedRequest {
        let first = self.workload.next_key.fetch_add(FILL_BATCH, Ordering::Relaxed) % self.workload.keys;
        let end = (first + FILL_BATCH).min(self.workload.keys);
        let puts = (first..end)
            .map(|number| {
                let put = PutRequest { key: key(number), value: self.value(), ..PutRequest::default() };
                RequestOp { request: Some(request_op::Request::RequestPut(put)) }
            })
            .collect();
        let request = TxnRequest { success: puts, ..TxnRequest::default() };
        PreparedRequest {
            rpc: Rpc::Txn,
            kind: RequestKind::Write,
            message: encode_frame(&request),
            keys_expected: 0,
        }
    }

    fn key_number(&mut self) -> u64 {
        match self.workload.order {
            KeyOrder::Random => self.random.random_range(0..self.workload.keys),
            KeyOrder::Sequential => {
                self.workload.next_key.fetch_add(1, Ordering::Relaxed) % self.workload.keys
            }
        }
    }

    fn value(&mut self) -> Bytes {
        let start = self.random.random_range(0..VALUE_POOL_BYTES);
        self.workload.values.slice(start..start + self.workload.value_size_bytes)
    }
}

impl PreparedRequest {
    /// Checks that `response` contains what was requested.
    pub fn check(&self, response: &Bytes) -> Result<(), String> {
        match self.rpc {
            Rpc::Range => {
                let response = RangeResponse::decode(response.clone()).map_err(|error| error.to_string())?;
                if response.kvs.len() == self.keys_expected {
                    return Ok(());
                }
                Err(format!(
                    "a range returned {} keys, but {} are stored",
                    response.kvs.len(),
                    self.keys_expected
                ))
            }
            Rpc::Txn => {
                let response = TxnResponse::decode(response.clone()).map_err(|error| error.to_string())?;
                if response.succeeded {
                    Ok(())
                } else {
                    Err("a transaction without conditions failed".to_owned())
                }
            }
            _ => Ok(()),
        }
    }
}

/// Returns the range that contains all keys.
#[must_use]
pub fn all_keys() -> (Bytes, Bytes) {
    let mut end = KEY_PREFIX.as_bytes().to_vec();
    *end.last_mut().expect("a prefix is not empty") += 1;
    (Bytes::from_static(KEY_PREFIX.as_bytes()), end.into())
}

/// Returns the 16-byte key with the given number.
#[must_use]
pub fn key(number: u64) -> Bytes {
    Bytes::from(format!("{KEY_PREFIX}{number:0KEY_DIGITS$}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decoded(prepared: &PreparedRequest) -> RangeRequest {
        RangeRequest::decode(prepared.message.slice(5..)).expect("the message is a range request")
    }

    #[test]
    fn the_same_seed_gives_the_same_requests_and_clients_differ() {
        let workload = || Workload::new(Operation::Put, KeyOrder::Random, 1000, 256, 7);
        let messages = |client| {
            let mut requests = workload().requests(client);
            (0..10).map(|_| requests.next().message).collect::<Vec<_>>()
        };
        assert_eq!(messages(3), messages(3));
        assert_ne!(messages(3), messages(4));
    }

    #[test]
    fn clients_share_one_ascending_sequence_that_wraps_around() {
        let workload = Workload::new(Operation::Get { serializable: true }, KeyOrder::Sequential, 3, 0, 7);
        let (mut one, mut other) = (workload.requests(0), workload.requests(1));
        let keys = [one.next(), other.next(), one.next(), other.next()].map(|next| decoded(&next).key);
        assert_eq!(keys, [key(0), key(1), key(2), key(0)]);
    }

    #[test]
    fn prefix_range_expects_the_stored_keys_up_to_its_limit() {
        let range = |limit, keys| {
            let operation = Operation::PrefixRange { limit, serializable: false };
            Workload::new(operation, KeyOrder::Sequential, keys, 0, 7).requests(0).next()
        };
        assert_eq!(range(0, 1000).keys_expected, 100);
        assert_eq!(range(10, 1000).keys_expected, 10);
        assert_eq!(range(0, 30).keys_expected, 30);
        let request = decoded(&range(10, 1000));
        assert_eq!(
            (request.key.as_ref(), request.range_end.as_ref()),
            (&b"/bench/0000000"[..], &b"/bench/0000001"[..])
        );
    }

    #[test]
    fn response_without_the_key_does_not_count() {
        let get = Workload::new(Operation::Get { serializable: true }, KeyOrder::Random, 3, 0, 7)
            .requests(0)
            .next();
        let empty = RangeResponse::default().encode_to_vec().into();
        assert!(get.check(&empty).is_err());
        let one = RangeResponse { kvs: vec![Default::default()], count: 1, ..Default::default() };
        assert_eq!(get.check(&one.encode_to_vec().into()), Ok(()));
    }

    #[test]
    fn filling_covers_each_key_once() {
        let workload = Workload::new(Operation::Fill, KeyOrder::Sequential, 250, 8, 7);
        let mut requests = workload.requests(0);
        let mut keys = Vec::new();
        for _ in 0..3 {
            let txn =
                TxnRequest::decode(requests.next().message.slice(5..)).expect("the message is a transaction");
            for op in txn.success {
                let Some(request_op::Request::RequestPut(put)) = op.request else { panic!("not a put") };
                keys.push(put.key);
            }
        }
        assert_eq!(keys, (0..250).map(key).collect::<Vec<_>>());
    }
}
