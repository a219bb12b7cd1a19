//! Text for standard output that ends a command, and errors as people read them.
//!
//! Whoever reads may stop in the middle, as `head` does: that is no failure, and nothing panics.

use std::io::{ErrorKind, Write as _};
use std::process::ExitCode;

/// An error and its causes. A cause that was told already, in the words of what it led to, is not told again.
pub fn causes(error: &anyhow::Error) -> String {
    let mut told = String::new();
    for cause in error.chain().map(ToString::to_string).filter(|cause| !cause.is_empty()) {
        if told.is_empty() {
            told = cause;
        } else if !told.contains(&cause) {
            told = format!("{told}: {cause}");
        }
    }
    told
}

/// Prints `text` as it is.
pub fn text(text: &str) -> ExitCode {
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            eprintln!("quorate: can't write to standard output: {error}");
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

/// Prints `line` and a line's end.
pub fn line(line: &str) -> ExitCode {
    text(&format!("{line}\n"))
}

/// Writes to standard output; unlike `print!` it does not panic where the reader has gone.
pub fn write(bytes: &[u8]) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes)?;
    out.flush()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use anyhow::Context as _;

    use super::causes;

    #[test]
    fn each_cause_is_told_once() {
        let refused = || std::io::Error::from(std::io::ErrorKind::PermissionDenied);
        let within = anyhow::Error::from(refused()).context(format!("the folder x: {}", refused()));
        assert_eq!(causes(&within), "the folder x: permission denied");
        let apart = Err::<(), _>(refused()).context("the folder x").expect_err("an error");
        assert_eq!(causes(&apart), "the folder x: permission denied");
    }
}
