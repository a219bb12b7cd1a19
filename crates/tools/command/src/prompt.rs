//! Hidden password prompts, secrets in files, and confirmation before destruction.
//!
//! Invariant: without a terminal nothing prompts, so a script fails instead of hanging.

use std::io::{IsTerminal as _, Write as _};
use std::path::Path;

use anyhow::Context as _;
use clap::Args;
use quorate_admin_wire::ErrorCode;

/// Returns whether a person can see a prompt and respond to it.
#[must_use]
pub fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}

/// Reads a password from the terminal without echoing it.
pub fn password(prompt: &str) -> anyhow::Result<String> {
    rpassword::prompt_password(prompt).context("cannot read the password from the terminal")
}

/// Reads a new password for `user`: twice from the terminal, or else one line from standard input.
pub fn new_password(user: &str) -> anyhow::Result<String> {
    if !std::io::stdin().is_terminal() {
        return read_secret_file(Path::new("-"));
    }
    let first = password(&format!("New password of {user}: "))?;
    if first != password("Repeat the password: ")? {
        return Err(ErrorCode::InvalidArgument.error("the passwords differ").into());
    }
    Ok(first)
}

/// Returns the first line of a file, or the next line of standard input if `path` is `-`.
pub fn read_secret_file(path: &Path) -> anyhow::Result<String> {
    let mut text = String::new();
    if path == Path::new("-") {
        std::io::stdin().read_line(&mut text).context("cannot read standard input")?;
    } else {
        text = std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))?;
    }
    Ok(text.lines().next().unwrap_or_default().to_owned())
}

/// The `--yes` flag of a destructive command.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct ConfirmArgs {
    /// Do not ask for confirmation; required if there is no terminal.
    #[arg(long, short = 'y')]
    pub yes: bool,
}

impl ConfirmArgs {
    /// Asks the operator to confirm `action`, a phrase such as `remove member m3`.
    ///
    /// # Errors
    /// Fails with [`ErrorCode::NotConfirmed`] if the operator declines, or if there is neither a terminal nor
    /// `--yes`.
    pub fn confirm(self, action: &str) -> anyhow::Result<()> {
        if self.yes {
            return Ok(());
        }
        if !is_interactive() {
            return Err(ErrorCode::NotConfirmed
                .error(format!("this would {action}; add --yes to confirm"))
                .into());
        }
        write!(std::io::stderr(), "This will {action}. Continue? [y/N] ")?;
        let mut response = String::new();
        std::io::stdin().read_line(&mut response)?;
        if matches!(response.trim().to_ascii_lowercase().as_str(), "y" | "yes") {
            return Ok(());
        }
        Err(ErrorCode::NotConfirmed.error("cancelled; nothing was changed").into())
    }
}
