//! The `--json` flag that all administrative commands share.

use clap::Args;
use serde::Serialize;

use crate::print;

/// The choice between output for people and JSON.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct JsonArgs {
    /// Print the result as one line of JSON, and an error as JSON on standard error.
    #[arg(long, global = true)]
    pub json: bool,
}

impl JsonArgs {
    /// Prints `value` as one line of JSON if `--json` is set, and otherwise the result of `text`, which gets a
    /// final newline if it lacks one.
    pub fn print<T: Serialize + ?Sized>(
        self,
        value: &T,
        text: impl FnOnce() -> String,
    ) -> anyhow::Result<()> {
        let mut output = if self.json { serde_json::to_string(value)? } else { text() };
        if !output.is_empty() && !output.ends_with('\n') {
            output.push('\n');
        }
        print::write(output.as_bytes())
    }
}
