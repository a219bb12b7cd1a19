//! Writes the seed inputs of all targets to `fuzz/corpus/TARGET`, replacing files with the same name.

use std::path::Path;

fn main() -> std::io::Result<()> {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../fuzz/corpus");
    for target in quorate_fuzzing::TARGETS {
        let dir = corpus.join(target.name);
        std::fs::create_dir_all(&dir)?;
        for (name, bytes) in (target.seeds)() {
            std::fs::write(dir.join(name), bytes)?;
        }
    }
    Ok(())
}
