//! Prints a command's final output, and formats errors for people.
//!
//! The reader may close the pipe early, as `head` does. That is not a failure and never causes a panic.

use std::io::{ErrorKind, Write as _};
use std::process::ExitCode;

/// Formats an error and its causes on one line, omitting any cause whose text is already included.
pub fn error_chain(error: &anyhow::Error) -> String {
    let mut message = String::new();
    for cause in error.chain().map(ToString::to_string).filter(|cause| !cause.is_empty()) {
        if message.is_empty() {
            message = cause;
        } else if !message.contains(&cause) {
            message = format!("{message}: {cause}");
        }
    }
    message
}

/// Prints `text` unchanged.
pub fn text(text: &str) -> ExitCode {
    let mut out = std::io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => {
            eprintln!("quorate: cannot write to standard output: {error}");
            ExitCode::FAILURE
        }
        _ => ExitCode::SUCCESS,
    }
}

/// Prints `line` followed by a newline.
pub fn line(line: &str) -> ExitCode {
    text(&format!("{line}\n"))
}

/// Writes to standard output. Unlike `print!`, it does not panic if the reader has closed the pipe.
pub fn write(bytes: &[u8]) -> anyhow::Result<()> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes)?;
    out.flush()?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use anyhow::Context as _;

    use super::error_chain;

    #[test]
    fn each_cause_is_printed_once() {
        let denied = || std::io::Error::from(std::io::ErrorKind::PermissionDenied);
        let repeated = anyhow::Error::from(denied()).context(format!("directory x: {}", denied()));
        assert_eq!(error_chain(&repeated), "directory x: permission denied");
        let distinct = Err::<(), _>(denied()).context("directory x").expect_err("the result is an error");
        assert_eq!(error_chain(&distinct), "directory x: permission denied");
    }
}
