//! The code in `src/generated` is what `proto/` says. After a change there, write it anew:
//!
//! ```text
//! GENERATE=1 cargo test -p quorate-wire
//! ```

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use prost::Message as _;

const FILES: [&str; 26] = [
    "etcdserverpb/header.proto",
    "etcdserverpb/kv.proto",
    "etcdserverpb/watch.proto",
    "etcdserverpb/lease.proto",
    "etcdserverpb/cluster.proto",
    "etcdserverpb/maintenance.proto",
    "etcdserverpb/auth.proto",
    "mvccpb.proto",
    "authpb.proto",
    "v3lockpb.proto",
    "v3electionpb.proto",
    "health.proto",
    "otlp.proto",
    "eventstore/shared.proto",
    "eventstore/streams.proto",
    "eventstore/persistent.proto",
    "eventstore/projections.proto",
    "eventstore/gossip.proto",
    "eventstore/server_features.proto",
    "eventstore/users.proto",
    "eventstore/operations.proto",
    "eventstore/monitoring.proto",
    "eventstore/tcp.proto",
    "eventstore/import.proto",
    "kurrentdb/streams.proto",
    "kurrentdb/errors.proto",
];

#[test]
fn generated_code_is_what_the_definitions_say() {
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let committed = here.join("src/generated");
    let fresh = generate(&here.join("proto"));
    if std::env::var_os("GENERATE").is_some() {
        for (name, content) in &fresh {
            std::fs::write(committed.join(name), content).expect("the folder can be written to");
        }
    }
    let found = files(&committed);
    assert_eq!(
        found.keys().collect::<Vec<_>>(),
        fresh.keys().collect::<Vec<_>>(),
        "the files that are there"
    );
    for (name, content) in &fresh {
        assert!(
            found[name] == *content,
            "{name} is not what proto/ says: GENERATE=1 cargo test -p quorate-wire"
        );
    }
}

/// What the definitions in `proto` come to, by name of file.
fn generate(proto: &Path) -> BTreeMap<String, Vec<u8>> {
    let descriptors = protox::compile(FILES, [proto]).expect("the definitions are valid");
    let out = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("generated");
    let _ = std::fs::remove_dir_all(&out);
    std::fs::create_dir_all(&out).expect("a folder of the test's own");
    std::fs::write(out.join("descriptors.bin"), descriptors.encode_to_vec()).expect("written");
    tonic_prost_build::configure()
        .out_dir(&out)
        .bytes(".")
        .build_server(false)
        .build_client(true)
        .build_transport(false)
        .client_mod_attribute(".", "#[cfg(feature = \"client\")]")
        .compile_fds(descriptors)
        .expect("code for all definitions");
    files(&out)
}

fn files(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries =
        std::fs::read_dir(folder).expect("the folder is there").map(|entry| entry.expect("an entry"));
    let read = |entry: std::fs::DirEntry| {
        (entry.file_name().to_string_lossy().into_owned(), std::fs::read(entry.path()).expect("a file"))
    };
    entries.map(read).collect()
}
