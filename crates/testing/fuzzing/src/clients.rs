//! Fuzz targets for client input: HTTP/2 connections, etcd v3 messages, and the request parameters of the
//! etcd v2 and balsa APIs.

use bytes::Bytes;
use prost::Message;
use quorate_api_balsa as balsa;
use quorate_api_etcd2::{self as etcd2, Dialect, fuzzing as etcd2_fuzzing};
use quorate_api_etcd3::gateway::Gateway;
use quorate_api_etcd3::{Config, requests};
use quorate_etcd3_wire::etcdserverpb as pb;
use quorate_models::keys;
use quorate_net::grpc;
use quorate_net::listener::fuzzing as http2_fuzzing;

use crate::FuzzOutcome;

/// Serves an HTTP/2 connection that carries the preface followed by the input.
pub fn http2_connection(input: &[u8]) -> FuzzOutcome {
    FuzzOutcome::accepted_if(http2_fuzzing::connection(input))
}

/// Returns seed inputs that resemble the traffic of HTTP/2 clients.
pub fn http2_seeds() -> Vec<(String, Vec<u8>)> {
    http2_fuzzing::seeds()
}

/// Decodes a request message for the method selected by the first byte and, where applicable, converts it to
/// a command or query. The model must be able to decode any resulting command.
pub fn etcd3_request(input: &[u8]) -> FuzzOutcome {
    let Some((method, rest)) = input.split_first() else { return FuzzOutcome::Rejected };
    let bytes = Bytes::copy_from_slice(rest);
    let accepted = match method {
        0 => message(bytes, |put: pb::PutRequest| {
            requests::put(put).map(|put| check_log_round_trip(&keys::Command::Put(put))).is_ok()
        }),
        1 => message(bytes, |range: pb::RangeRequest| requests::range(range).is_ok()),
        2 => message(bytes, |delete: pb::DeleteRangeRequest| {
            requests::delete_range(delete)
                .map(|delete| check_log_round_trip(&keys::Command::DeleteRange(delete)))
                .is_ok()
        }),
        3 => message(bytes, check_transaction),
        4 => message(bytes, |_: pb::WatchRequest| true),
        5 => message(bytes, |_: pb::LeaseGrantRequest| true),
        6 => message(bytes, |_: pb::LeaseKeepAliveRequest| true),
        7 => message(bytes, |_: pb::MemberAddRequest| true),
        8 => message(bytes, |_: pb::CompactionRequest| true),
        9 => message(bytes, |_: pb::AlarmRequest| true),
        _ => return FuzzOutcome::Rejected,
    };
    FuzzOutcome::accepted_if(accepted)
}

/// Decodes a message, checks that it survives a round trip, and passes it to `check`.
fn message<M: Message + Default + Clone + PartialEq>(bytes: Bytes, check: impl FnOnce(M) -> bool) -> bool {
    let Ok(message) = grpc::decode::<M>(bytes) else { return false };
    let round_tripped = grpc::decode::<M>(message.encode_to_vec().into());
    assert!(
        round_tripped.is_ok_and(|round_tripped| round_tripped == message),
        "the message changed in an encode/decode round trip"
    );
    check(message)
}

fn check_transaction(request: pb::TxnRequest) -> bool {
    let _ = requests::is_serializable_read(&request);
    let Ok(txn) = requests::txn(request, Config::default().txn_ops_max) else { return false };
    let _ = txn.has_put();
    check_log_round_trip(&keys::Command::Txn(txn));
    true
}

fn check_log_round_trip(command: &keys::Command) {
    let decoded = keys::decode(&keys::encode(command));
    assert_eq!(
        decoded.as_ref(),
        Ok(command),
        "the command built by the API changed in a round trip through the log encoding"
    );
}

/// The JSON gateway paths. The first byte of an input selects one.
const JSON_PATHS: [&str; 6] = [
    "/v3/kv/put",
    "/v3/kv/range",
    "/v3/kv/txn",
    "/v3/watch",
    "/v3/lease/grant",
    "/v3beta/cluster/member/add",
];

/// Parses a JSON request body, and checks that the message survives a round trip back through JSON.
pub fn etcd3_json(input: &[u8]) -> FuzzOutcome {
    thread_local! {
        static GATEWAY: Gateway = Gateway::default();
    }
    let Some((path, body)) = input.split_first() else { return FuzzOutcome::Rejected };
    let Some(path) = JSON_PATHS.get(usize::from(*path)) else { return FuzzOutcome::Rejected };
    GATEWAY.with(|gateway| {
        let Ok(message) = gateway.request_from_json(path, body).expect("the gateway serves this path") else {
            return FuzzOutcome::Rejected;
        };
        let json = gateway
            .request_to_json(path, message.clone())
            .expect("the gateway serves this path")
            .expect("a parsed message can be serialized");
        let round_tripped = gateway.request_from_json(path, &json).expect("the gateway serves this path");
        assert_eq!(round_tripped, Ok(message), "{}", String::from_utf8_lossy(&json));
        FuzzOutcome::Accepted
    })
}

/// Returns one request body for each path.
pub fn json_seeds() -> Vec<(String, Vec<u8>)> {
    let bodies = [
        r#"{"key":"Zm9v","value":"YmFy","lease":"7","prev_kv":true,"ignoreLease":false}"#,
        r#"{"key":"AA==","range_end":"AA==","limit":"3","sort_order":"DESCEND","sortTarget":1,"unknown":[{}]}"#,
        r#"{"compare":[{"key":"Zm9v","target":"MOD","result":"GREATER","modRevision":-1}],"success":[{"requestTxn":{"failure":[{"request_put":{"key":"Zm9v"}}]}}]}"#,
        r#"{"create_request":{"key":"Zm9v","start_revision":"1","filters":["NOPUT"]}}"#,
        r#"{"TTL":60,"ID":"-9223372036854775808"}"#,
        r#"{"peerURLs":["http://127.0.0.1:2380"],"isLearner":true}"#,
    ];
    let seeds = bodies.iter().zip(JSON_PATHS).enumerate().map(|(number, (body, path))| {
        let name = path.trim_start_matches('/').replace('/', "-");
        (name, [&[number as u8], body.as_bytes()].concat())
    });
    seeds.collect()
}

/// Returns one message for each method. There are two transactions: one that uses every feature and one that
/// is deeply nested.
pub fn etcd3_seeds() -> Vec<(String, Vec<u8>)> {
    use pb::request_op::Request;
    let key = || Bytes::from_static(b"key");
    let op = |request| pb::RequestOp { request: Some(request) };
    let put = pb::PutRequest {
        key: key(),
        value: Bytes::from_static(b"value"),
        lease: 7,
        prev_kv: true,
        ..Default::default()
    };
    let range = pb::RangeRequest {
        key: key(),
        range_end: Bytes::from_static(b"\0"),
        limit: 3,
        revision: 9,
        sort_order: 2,
        sort_target: 4,
        min_mod_revision: 1,
        ..Default::default()
    };
    let delete =
        pb::DeleteRangeRequest { key: Bytes::from_static(b"other"), prev_kv: true, ..Default::default() };
    let compare = pb::Compare {
        result: 1,
        target: 3,
        key: key(),
        target_union: Some(pb::compare::TargetUnion::Value(key())),
        ..Default::default()
    };
    let txn = pb::TxnRequest {
        compare: vec![compare],
        success: vec![
            op(Request::RequestPut(put.clone())),
            op(Request::RequestRange(range.clone())),
            op(Request::RequestDeleteRange(delete.clone())),
        ],
        failure: vec![op(Request::RequestRange(range.clone()))],
    };
    let nested = |txn: pb::TxnRequest| pb::TxnRequest {
        success: vec![op(Request::RequestTxn(txn))],
        ..Default::default()
    };
    let deep = (0..20).fold(txn.clone(), |txn, _| nested(txn));
    let create = pb::WatchCreateRequest {
        key: key(),
        range_end: Bytes::from_static(b"kez"),
        start_revision: 5,
        watch_id: 3,
        filters: vec![1],
        ..Default::default()
    };
    let watch =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    let member = pb::MemberAddRequest { peer_ur_ls: vec!["http://127.0.0.1:1".to_owned()], is_learner: true };
    let seed =
        |name: &str, method: u8, message: Vec<u8>| (name.to_owned(), [&[method], &message[..]].concat());
    vec![
        seed("put", 0, put.encode_to_vec()),
        seed("range", 1, range.encode_to_vec()),
        seed("delete", 2, delete.encode_to_vec()),
        seed("txn", 3, txn.encode_to_vec()),
        seed("txn-deep", 3, deep.encode_to_vec()),
        seed("watch", 4, watch.encode_to_vec()),
        seed("grant", 5, pb::LeaseGrantRequest { ttl: 60, id: -3 }.encode_to_vec()),
        seed("keep-alive", 6, pb::LeaseKeepAliveRequest { id: 3 }.encode_to_vec()),
        seed("member-add", 7, member.encode_to_vec()),
        seed("compaction", 8, pb::CompactionRequest { revision: 5, physical: true }.encode_to_vec()),
        seed("alarm", 9, pb::AlarmRequest { action: 1, member_id: 3, alarm: 1 }.encode_to_vec()),
    ]
}

/// Parses the parameters of a keys request. The first byte selects the dialect and the method, and a line
/// feed separates the body from the query string. If the first byte is 255, the rest is parsed as cluster
/// settings in JSON.
pub fn etcd2_request(input: &[u8]) -> FuzzOutcome {
    use http::Method;
    let Some((selector, rest)) = input.split_first() else { return FuzzOutcome::Rejected };
    if *selector == 255 {
        return FuzzOutcome::accepted_if(etcd2_fuzzing::cluster_settings(rest));
    }
    let dialect = if selector & 1 == 0 { Dialect::V04 } else { Dialect::V2 };
    let method =
        [Method::GET, Method::PUT, Method::POST, Method::DELETE][usize::from(selector >> 1 & 3)].clone();
    let (body, query) = split_lines(rest);
    FuzzOutcome::accepted_if(etcd2::fuzzing::parameters(dialect, &method, body, query))
}

fn split_lines(text: &[u8]) -> (&[u8], &[u8]) {
    match text.iter().position(|byte| *byte == b'\n') {
        Some(position) => (&text[..position], &text[position + 1..]),
        None => (text, b""),
    }
}

/// Returns requests for each method, in both dialects.
pub fn etcd2_seeds() -> Vec<(String, Vec<u8>)> {
    let texts = [
        ("get", 0, "\nrecursive=true&quorum=true"),
        ("wait", 0, "\nwait=true&waitIndex=7&stream=true"),
        ("set", 2, "value=a+b%2Fc&ttl=5\n"),
        ("swap", 2, "value=1&prevValue=0&prevIndex=9\nprevExist=true"),
        ("in-order", 4, "value=x\ndir=false"),
        ("delete", 6, "\ndir=true&recursive=true"),
        ("compare-and-delete", 6, "\nprevIndex=18446744073709551615"),
    ];
    let mut seeds = Vec::new();
    for (name, selector, text) in texts {
        for (dialect, number) in [("04", 0), ("2", 1)] {
            seeds.push((format!("{name}-{dialect}"), [&[selector | number], text.as_bytes()].concat()));
        }
    }
    let refresh = b"refresh=true&ttl=3&prevExist=true&noValueOnSuccess=1\n";
    seeds.push(("refresh-2".to_owned(), [&[3], &refresh[..]].concat()));
    let json = br#"{"activeSize": 5, "removeDelay": 30.5, "syncInterval": 2}"#;
    seeds.push(("cluster-settings".to_owned(), [&[255], &json[..]].concat()));
    seeds
}

/// Parses a balsa request. The first byte selects the format of the rest:
///
/// - 0: a form body and a query string, separated by a line feed.
/// - 1: an uploaded snapshot.
/// - 2: a snapshot without its trailer line, which is computed and appended.
pub fn balsa_request(input: &[u8]) -> FuzzOutcome {
    let Some((selector, rest)) = input.split_first() else { return FuzzOutcome::Rejected };
    let accepted = match selector {
        0 => {
            let (form, query) = split_lines(rest);
            balsa::fuzzing::parameters(form, query)
        }
        1 => balsa::fuzzing::snapshot(rest),
        2 => balsa::fuzzing::snapshot(&with_trailer(rest)),
        _ => false,
    };
    FuzzOutcome::accepted_if(accepted)
}

/// Appends a valid trailer line to the lines of a snapshot.
fn with_trailer(lines: &[u8]) -> Vec<u8> {
    let keys = lines.iter().filter(|byte| **byte == b'\n').count().saturating_sub(1);
    let crc = crc32c::crc32c(lines);
    [lines, format!("{{\"keys\":{keys},\"with_ttl\":0,\"crc32c\":\"{crc:08x}\"}}\n").as_bytes()].concat()
}

/// Returns parameters for several endpoints, and a snapshot.
pub fn balsa_seeds() -> Vec<(String, Vec<u8>)> {
    let lines = "{\"format\":\"balsa-snapshot\",\"version\":1}\n{\"key\":\"a\",\"value\":\"1\"}\n\
                 {\"key_hex\":\"00ff\",\"value_hex\":\"\"}\n";
    let seed = |name: &str, selector: u8, text: &[u8]| (name.to_owned(), [&[selector], text].concat());
    vec![
        seed("set", 0, b"key=a%20b&value=%00%ff&ttl=60\nforward=false"),
        seed("keys", 0, b"\nprefix=a&limit=10&after=b&level=weak"),
        seed("join", 0, b"\nnodeId=n2&raftAddr=[::1]:9001&voter=true"),
        seed("join-port", 0, b"nodeId=n2&raftPort=9001&raftHost=node-2.example\n"),
        seed("snapshot", 1, &with_trailer(lines.as_bytes())),
        seed("snapshot-lines", 2, lines.as_bytes()),
    ]
}
