//! Checks that `src/generated` matches `proto/`. After changing a definition, regenerate the code:
//!
//! ```text
//! GENERATE=1 cargo test -p quorate-otlp
//! ```

use quorate_protogen::ProtoCrate;

#[test]
fn generated_code_matches_proto_definitions() {
    ProtoCrate {
        name: env!("CARGO_PKG_NAME"),
        dir: env!("CARGO_MANIFEST_DIR"),
        files: &["otlp.proto"],
        includes_descriptors: false,
    }
    .check();
}
