//! Generates the Rust code of the wire crates from their `.proto` files, and checks that the committed code
//! is up to date.
//!
//! The generated code is committed, so building Quorate needs no protobuf compiler.

#![forbid(unsafe_code)]

use std::collections::BTreeMap;
use std::path::Path;

use prost::Message as _;

/// A crate that has protobuf definitions in `proto/` and the generated code in `src/generated/`.
pub struct ProtoCrate<'a> {
    /// The package name, for error messages.
    pub name: &'a str,
    /// The directory of the crate's `Cargo.toml`.
    pub dir: &'a str,
    /// The definitions, relative to `proto/`.
    pub files: &'a [&'a str],
    /// Whether the crate also commits the encoded `FileDescriptorSet`, as `descriptors.bin`.
    pub includes_descriptors: bool,
}

impl ProtoCrate<'_> {
    /// Compares the committed code with the definitions. If the environment variable `GENERATE` is set,
    /// updates the code first.
    ///
    /// # Panics
    /// Panics if the committed code is out of date or a definition is invalid.
    pub fn check(&self) {
        let committed = Path::new(self.dir).join("src/generated");
        let generated_files = self.generate();
        if std::env::var_os("GENERATE").is_some() {
            for (name, content) in &generated_files {
                std::fs::write(committed.join(name), content).expect("the directory is writable");
            }
        }
        let committed_files = files(&committed);
        assert_eq!(
            committed_files.keys().collect::<Vec<_>>(),
            generated_files.keys().collect::<Vec<_>>(),
            "the committed files must be exactly the generated files"
        );
        for (name, content) in &generated_files {
            assert!(
                committed_files[name] == *content,
                "{name} is out of date: run GENERATE=1 cargo test -p {}",
                self.name
            );
        }
    }

    /// Returns the contents of the generated files, by file name.
    fn generate(&self) -> BTreeMap<String, Vec<u8>> {
        let proto = Path::new(self.dir).join("proto");
        let descriptors = protox::compile(self.files, [proto]).expect("the definitions are valid");
        let out = tempfile::tempdir().expect("a temporary directory can be created");
        if self.includes_descriptors {
            std::fs::write(out.path().join("descriptors.bin"), descriptors.encode_to_vec())
                .expect("the descriptors can be written");
        }
        tonic_prost_build::configure()
            .out_dir(out.path())
            .bytes(".")
            .build_server(false)
            .build_client(true)
            .build_transport(false)
            .client_mod_attribute(".", "#[cfg(feature = \"client\")]")
            .compile_fds(descriptors)
            .expect("code generation succeeds");
        files(out.path())
    }
}

fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let entries = std::fs::read_dir(dir)
        .expect("the directory exists")
        .map(|entry| entry.expect("the directory entry can be read"));
    let read = |entry: std::fs::DirEntry| {
        (
            entry.file_name().to_string_lossy().into_owned(),
            std::fs::read(entry.path()).expect("the generated file can be read"),
        )
    };
    entries.map(read).collect()
}
