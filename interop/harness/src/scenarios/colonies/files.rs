//! Files on a real S3 server: the original Colonies CLI downloads what our CLI uploads, and vice versa.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use quorate_interop::{Process, free_ports, wait_until};
use serde_json::json;

use super::{ColoniesCluster, SERVER_KEY, original_colonies};
use crate::tools::{Tools, output};

/// Starts SeaweedFS, which verifies signatures, and returns it with its S3 endpoint.
fn start_s3(tools: &Tools, dir: &Path) -> anyhow::Result<(Process, String)> {
    fs::create_dir(dir)?;
    let keys = json!([{ "accessKey": "access", "secretKey": "secret" }]);
    let users = json!({ "identities": [{ "name": "all", "credentials": keys, "actions": ["Admin"] }] });
    fs::write(dir.join("users.json"), users.to_string())?;
    let first = free_ports(8);
    let mut command =
        Command::new(fs::canonicalize(tools.s3.as_ref().context("SeaweedFS is not available")?)?);
    command.current_dir(dir).args("server -s3 -dir=. -ip=127.0.0.1 -s3.config=users.json".split(' '));
    command.args([
        "-master.volumeSizeLimitMB=64",
        "-volume.max=32",
        "-s3.port.iceberg=0",
        "-master.telemetry=false",
    ]);
    for (part, port) in ["s3", "master", "volume", "filer"].into_iter().zip((first..).step_by(2)) {
        command.args([format!("-{part}.port={port}"), format!("-{part}.port.grpc={}", port + 1)]);
    }
    let (mut process, endpoint) =
        (Process::start(&mut command, &dir.join("log"))?, format!("127.0.0.1:{first}"));
    // Only check that it accepts connections: it does not close a connection after a response, even when
    // asked to.
    wait_until("SeaweedFS", || !process.is_running() || TcpStream::connect(&endpoint).is_ok())?;
    Ok((process, endpoint))
}

pub fn round_trip(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let (_store, endpoint) = start_s3(tools, &scratch.join("s3"))?;
    let servers = ColoniesCluster::start(tools, scratch, Vec::new())?;
    let run = |command: &mut Command, secret: &str, line: &str| {
        command.envs(
            ["COLONIES_SERVER_PRVKEY", "COLONIES_COLONY_PRVKEY", "COLONIES_PRVKEY"]
                .map(|name| (name, SERVER_KEY)),
        );
        command.envs([("AWS_S3_ENDPOINT", &*endpoint), ("AWS_S3_BUCKET", "files"), ("AWS_S3_TLS", "false")]);
        command.envs([
            ("AWS_S3_ACCESSKEY", "access"),
            ("AWS_S3_SECRETKEY", secret),
            ("COLONIES_COLONY_NAME", "c"),
        ]);
        output(command.current_dir(scratch).args(line.split(' ')))
    };
    let program = std::path::absolute(&servers.colonies)?;
    let signing = |secret, line: &str| {
        run(Command::new(&program).env("COLONIES_SERVER_HOST", servers.api_addresses()), secret, line)
    };
    let quorate_cli = |line: &str| signing("secret", line);
    let original_cli = |line| run(&mut original_colonies(tools, servers.port(1, 0))?, "secret", line);
    let equal = |left, right| {
        output(Command::new("diff").current_dir(scratch).args(["-r", "-x", ".cfs", left, right]))
    };
    let write = |file, content: &[u8]| fs::write(scratch.join(file), content);
    quorate_cli(&format!("colony add --name c --colonyid {}", servers.owner))?;
    quorate_cli(&format!("executor add --name e --type t --approve --executorid {}", servers.owner))?;

    fs::create_dir_all(scratch.join("a/deep/er"))?;
    write("a/text", b"first")?;
    write("a/deep/er/\u{e4} +%", b"odd")?;
    write("a/empty", b"")?;
    write("a/in-parts", &(0..5_000_000_u32).flat_map(u32::to_le_bytes).collect::<Vec<_>>())?;
    let rejection =
        signing("wrong", "fs sync -d a -l data --yes").err().context("a wrong secret key was accepted")?;
    ensure!(format!("{rejection:#}").contains("403"), "{rejection:#}");
    ensure!(
        quorate_cli("fs sync -d a -l data --dry")?.matches("upload").count() == 4
            && quorate_cli("fs label ls --json")?.trim() == "[]"
    );
    quorate_cli("fs sync -d a -l data --yes")?;
    original_cli("fs sync -d b -l data --yes --quite")?;
    equal("a", "b")?;

    quorate_cli("fs snapshot create -l /data -n before")?;
    write("b/text", b"second")?;
    write("b/deep/new", b"new")?;
    original_cli("fs sync -d b --yes --quite")?;
    quorate_cli("fs snapshot download -n before -d c")?;
    equal("a", "c")?;
    quorate_cli("fs sync -d a --yes --keeplocal=false")?;
    equal("a", "b")?;
    quorate_cli("fs get -l /data -n text -d c")?;
    equal("b/text", "c/text")?;

    quorate_cli("fs label remove -l /data/deep --yes")?;
    quorate_cli("fs remove -l /data -n in-parts")?;
    quorate_cli("fs clean -d a --yes")?;
    quorate_cli("fs sync -d d -l data --yes")?;
    equal("a", "d")?;
    ensure!(!scratch.join("a/deep").exists() && scratch.join("a/text").exists());
    Ok(())
}
