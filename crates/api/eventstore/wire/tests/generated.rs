//! Checks that `src/generated` matches `proto/`. After changing a definition, regenerate the code:
//!
//! ```text
//! GENERATE=1 cargo test -p quorate-eventstore-wire
//! ```

use quorate_protogen::ProtoCrate;

#[test]
fn generated_code_matches_proto_definitions() {
    ProtoCrate {
        name: env!("CARGO_PKG_NAME"),
        dir: env!("CARGO_MANIFEST_DIR"),
        files: &[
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
        ],
        includes_descriptors: false,
    }
    .check();
}
