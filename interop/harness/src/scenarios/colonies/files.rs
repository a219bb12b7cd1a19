//! Files on a real server of S3: what our command line uploads theirs downloads, and the other way round.

use std::fs;
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use quorate_interop::{Process, free_ports, wait_until};
use serde_json::json;

use super::{SERVER_KEY, Servers, their_program};
use crate::tools::{Tools, output};

/// SeaweedFS, which checks signatures, and where it speaks S3.
fn store(tools: &Tools, folder: &Path) -> anyhow::Result<(Process, String)> {
    fs::create_dir(folder)?;
    let keys = json!([{ "accessKey": "access", "secretKey": "secret" }]);
    let users = json!({ "identities": [{ "name": "all", "credentials": keys, "actions": ["Admin"] }] });
    fs::write(folder.join("users.json"), users.to_string())?;
    let first = free_ports(8);
    let mut command = Command::new(fs::canonicalize(tools.s3.as_ref().context("no SeaweedFS")?)?);
    command.current_dir(folder).args("server -s3 -dir=. -ip=127.0.0.1 -s3.config=users.json".split(' '));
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
        (Process::start(&mut command, &folder.join("log"))?, format!("127.0.0.1:{first}"));
    // It does not hang up behind an answer, even where it is asked to.
    wait_until("SeaweedFS", || !process.is_running() || TcpStream::connect(&endpoint).is_ok())?;
    Ok((process, endpoint))
}

pub fn there_and_back(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let (_store, endpoint) = store(tools, &scratch.join("s3"))?;
    let servers = Servers::start(tools, scratch, Vec::new())?;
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
        run(Command::new(&program).env("COLONIES_SERVER_HOST", servers.apis()), secret, line)
    };
    let ours = |line: &str| signing("secret", line);
    let theirs = |line| run(&mut their_program(tools, servers.port(1, 0))?, "secret", line);
    let equal =
        |one, other| output(Command::new("diff").current_dir(scratch).args(["-r", "-x", ".cfs", one, other]));
    let write = |file, content: &[u8]| fs::write(scratch.join(file), content);
    ours(&format!("colony add --name c --colonyid {}", servers.owner))?;
    ours(&format!("executor add --name e --type t --approve --executorid {}", servers.owner))?;

    fs::create_dir_all(scratch.join("a/deep/er"))?;
    write("a/text", b"first")?;
    write("a/deep/er/\u{e4} +%", b"odd")?;
    write("a/empty", b"")?;
    write("a/in-parts", &(0..5_000_000_u32).flat_map(u32::to_le_bytes).collect::<Vec<_>>())?;
    let refused = signing("wrong", "fs sync -d a -l data --yes").err().context("a wrong key was taken")?;
    ensure!(format!("{refused:#}").contains("403"), "{refused:#}");
    ensure!(
        ours("fs sync -d a -l data --dry")?.matches("upload").count() == 4
            && ours("fs label ls --json")?.trim() == "[]"
    );
    ours("fs sync -d a -l data --yes")?;
    theirs("fs sync -d b -l data --yes --quite")?;
    equal("a", "b")?;

    ours("fs snapshot create -l /data -n before")?;
    write("b/text", b"second")?;
    write("b/deep/new", b"new")?;
    theirs("fs sync -d b --yes --quite")?;
    ours("fs snapshot download -n before -d c")?;
    equal("a", "c")?;
    ours("fs sync -d a --yes --keeplocal=false")?;
    equal("a", "b")?;
    ours("fs get -l /data -n text -d c")?;
    equal("b/text", "c/text")?;

    ours("fs label remove -l /data/deep --yes")?;
    ours("fs remove -l /data -n in-parts")?;
    ours("fs clean -d a --yes")?;
    ours("fs sync -d d -l data --yes")?;
    equal("a", "d")?;
    ensure!(!scratch.join("a/deep").exists() && scratch.join("a/text").exists());
    Ok(())
}
