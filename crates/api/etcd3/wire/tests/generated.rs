//! Checks that `src/generated` matches `proto/`. After changing a definition, regenerate the code:
//!
//! ```text
//! GENERATE=1 cargo test -p quorate-etcd3-wire
//! ```

use quorate_protogen::ProtoCrate;

#[test]
fn generated_code_matches_proto_definitions() {
    ProtoCrate {
        name: env!("CARGO_PKG_NAME"),
        dir: env!("CARGO_MANIFEST_DIR"),
        files: &[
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
        ],
        includes_descriptors: true,
    }
    .check();
}
