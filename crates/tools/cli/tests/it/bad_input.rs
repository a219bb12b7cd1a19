//! Tests with invalid network input and wrong data directories: each yields a clear error, and running
//! members survive.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use quorate_interop::{Cluster, Member, WAIT_MAX, http_get};

use super::{binary, scratch};

fn assert_alive(member: &mut Member) {
    assert!(member.is_running(), "{}", member.process().output());
    member.wait_healthy().expect("the member is healthy");
}

/// Sends `bytes`, closes the write side, and returns what is received until the member closes the connection
/// or the read times out.
fn send(addr: &str, bytes: &[u8]) -> Vec<u8> {
    exchange(addr, bytes, true)
}

fn exchange(addr: &str, bytes: &[u8], close: bool) -> Vec<u8> {
    let mut stream = TcpStream::connect(addr).expect("the member accepts the connection");
    // No response is expected to garbage, so use a short timeout; a valid request gets the full timeout.
    let timeout = if close { Duration::from_secs(2) } else { WAIT_MAX };
    stream.set_read_timeout(Some(timeout)).expect("set the read timeout");
    // The member may close the connection before it has read everything.
    let _ = stream.write_all(bytes);
    if close {
        let _ = stream.shutdown(std::net::Shutdown::Write);
    }
    let mut response = Vec::new();
    let _ = stream.read_to_end(&mut response);
    response
}

#[test]
fn member_survives_garbage_on_both_ports() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 1).expect("the member starts");
    let member = &mut cluster.members[0];
    let mut noise: Vec<u8> = Vec::new();
    let mut state = 0x2545_F491_4F6C_DD1D_u64;
    for _ in 0..100_000 {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        noise.push(state.to_le_bytes()[0]);
    }
    let http2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
    let mut broken_http2 = http2.to_vec();
    broken_http2.extend_from_slice(&noise[..4096]);
    let long_header = [b"GET / HTTP/1.1\r\nX: ".as_slice(), &vec![b'a'; 1 << 20]].concat();
    let payloads: [&[u8]; 9] = [
        b"",
        b"\0",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"GET /health HTTP/9.9\r\n\r\n",
        b"POST /etcdserverpb.KV/Put HTTP/1.1\r\nContent-Length: 99999999999999999999\r\n\r\n",
        http2,
        &broken_http2,
        &noise,
        &long_header,
    ];
    for addr in [member.client.clone(), member.peer.clone()] {
        for payload in payloads {
            send(&addr, payload);
        }
    }
    assert_alive(member);
    cluster.terminate().expect("the cluster stops cleanly");
}

#[test]
fn unknown_paths_and_methods_get_an_error_response() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 1).expect("the member starts");
    let member = &mut cluster.members[0];
    assert_eq!(http_get(&member.client, "/no/such/page").expect("the member responds").0, 404);
    let request = b"DELETE /health HTTP/1.1\r\nHost: a\r\nConnection: close\r\n\r\n";
    let response = exchange(&member.client, request, false);
    assert!(response.starts_with(b"HTTP/1.1 405"), "{}", String::from_utf8_lossy(&response));
    assert_alive(member);
}

#[test]
fn data_dir_of_another_member_or_cluster_is_rejected() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 3).expect("the cluster starts");
    cluster.terminate().expect("the cluster stops cleanly");
    let foreign_dir = cluster.members[1].data_dir.display().to_string();
    let process = cluster.members[0].start_with(&["--data-dir", &foreign_dir]).expect("the process starts");
    let status = process.wait(WAIT_MAX).expect("the process exits");
    assert_eq!(status.code(), Some(1), "{}", process.output());
    assert!(process.output().contains("belongs to"), "{}", process.output());
    cluster.members[0].kill();

    let (_other_guard, other_dir) = scratch();
    let mut other = Cluster::configure(binary(), &other_dir, 3, &[]).expect("plan the cluster");
    let process = other.members[0].start_with(&["--data-dir", &foreign_dir]).expect("the process starts");
    let status = process.wait(WAIT_MAX).expect("the process exits");
    assert_eq!(status.code(), Some(1), "{}", process.output());
    assert!(process.output().contains("belongs to"), "{}", process.output());
    cluster.start_all().expect("the member that owns the directory still starts");
}

#[test]
fn errors_name_a_locked_data_dir_and_a_busy_port() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 1).expect("the member starts");
    let (client, peer) = (cluster.members[0].client.clone(), cluster.members[0].peer.clone());
    let data_dir = cluster.members[0].data_dir.display().to_string();
    let (_other_guard, other_dir) = scratch();
    let mut second = Cluster::configure(binary(), &other_dir, 1, &[]).expect("plan the cluster");
    for (arguments, expected) in [
        (vec!["--data-dir".to_owned(), data_dir], "in use"),
        (vec!["--listen-peer-urls".to_owned(), format!("http://{peer}")], "port"),
        (vec!["--listen-client-urls".to_owned(), format!("http://{client}")], client.as_str()),
    ] {
        let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
        let process = second.members[0].start_with(&arguments).expect("the process starts");
        let status = process.wait(WAIT_MAX).expect("the process exits");
        assert_eq!(status.code(), Some(1), "{}", process.output());
        assert!(process.output().contains(expected), "{arguments:?}: {}", process.output());
        second.members[0].kill();
    }
    assert_alive(&mut cluster.members[0]);
}

#[test]
fn corrupt_or_newer_wal_fails_startup_with_a_clear_error() {
    let (_guard, dir) = scratch();
    let mut cluster = Cluster::start(binary(), &dir, 1).expect("the member starts");
    cluster.terminate().expect("the cluster stops cleanly");
    let mut corrupted = 0;
    for file in files_under(&cluster.members[0].data_dir) {
        // A segment starts with its magic number and format version. Overwrite both in every segment.
        let mut bytes = std::fs::read(&file).expect("the file is readable");
        if bytes.len() > 4096 && file.to_string_lossy().contains("wal") {
            bytes[..64].fill(0xEE);
            std::fs::write(&file, bytes).expect("the file is writable");
            corrupted += 1;
        }
    }
    assert!(corrupted > 0, "no log segment was found");
    let process = cluster.members[0].start().expect("the process starts");
    let status = process.wait(WAIT_MAX).expect("the process exits");
    assert_eq!(status.code(), Some(1), "{}", process.output());
    assert!(process.output().contains("wal"), "{}", process.output());
    cluster.members[0].kill();
    cluster.members[0].start_with(&["--discard-data"]).expect("the process starts");
    let logged = cluster.members[0].process().wait_for_output("discarding this member's log and store");
    logged.expect("the member discards its data as instructed");
}

fn files_under(dir: &std::path::Path) -> Vec<std::path::PathBuf> {
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).expect("read the directory") {
        let path = entry.expect("read the directory entry").path();
        if path.is_dir() {
            files.extend(files_under(&path));
        } else {
            files.push(path);
        }
    }
    files
}
