//! The output of `quorate version` and `quorate server --version`.

/// The etcd version whose API is implemented. Tools parse the line that contains it.
pub use quorate_api_etcd3::ETCD_VERSION;

/// Returns four lines in etcd's format, followed by the Quorate version.
#[must_use]
pub fn text() -> String {
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: none (this is Quorate)\nGo Version: none (written in Rust)\n\
         Go OS/Arch: {}/{}\n{}",
        std::env::consts::OS,
        go_architecture(std::env::consts::ARCH),
        quorate_line(),
    )
}

/// Returns only the Quorate version line, for commands that do not emulate etcd.
#[must_use]
pub fn quorate_line() -> String {
    format!("Quorate Version: {}", env!("CARGO_PKG_VERSION"))
}

/// Returns Go's name for a processor architecture.
fn go_architecture(rust: &str) -> &str {
    match rust {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        "x86" => "386",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn version_lines_are_in_etcd_order() {
        let text = super::text();
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines[0], "etcd Version: 3.7.1");
        assert!(lines[1].starts_with("Git SHA: ") && lines[2].starts_with("Go Version: "));
        assert!(lines[3].starts_with("Go OS/Arch: ") && lines[4].starts_with("Quorate Version: "));
    }
}
