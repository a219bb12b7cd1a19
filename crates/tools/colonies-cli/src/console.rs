//! The status lines and confirmation prompts of client commands.
//!
//! Scripts take IDs from these lines and pipe answers into these prompts, so both match the Colonies CLI.

use std::io::{IsTerminal as _, Write as _};
use std::time::UNIX_EPOCH;

use anyhow::ensure;
use clap::Args;

/// Writes a status line to standard error, as in `report!("Process submitted", ProcessId = id)`.
macro_rules! report {
    ($message:expr $(, $name:ident = $value:expr)* $(,)?) => {
        $crate::console::write_status("info", &$message, vec![$((stringify!($name), $value.to_string())),*])
    };
}
pub(crate) use report;

/// Writes a line in the format of logrus: a short form on a terminal, and `name=value` pairs elsewhere.
pub fn write_status(level: &str, message: &str, mut fields: Vec<(&str, String)>) {
    fields.sort_unstable();
    let fields: String = fields
        .iter()
        .flat_map(|(name, value)| [" ", name, "="].map(str::to_owned).into_iter().chain([quoted(value)]))
        .collect();
    let line = if std::io::stderr().is_terminal() {
        format!("{:.4}[0000] {message:<44}{fields}", level.to_ascii_uppercase())
    } else {
        let secs = UNIX_EPOCH.elapsed().unwrap_or_default().as_secs();
        let time = quorate_colonies_wire::format_time(secs * 1_000_000_000);
        format!("time=\"{}Z\" level={level} msg={}{fields}", &time[..19], quoted(message))
    };
    // A closed standard error must not fail a command that has taken effect.
    let _ = writeln!(std::io::stderr(), "{}", line.trim_end());
}

fn quoted(text: &str) -> String {
    let is_plain = text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-._/@^+".contains(letter));
    if is_plain { text.to_owned() } else { format!("{text:?}") }
}

/// The flag of commands that remove data for good.
#[derive(Clone, Copy, Debug, Args)]
pub struct Confirmation {
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
}

impl Confirmation {
    /// Asks whether to remove `what`, and returns whether the answer is `YES`. Fails if there is no input, so
    /// that a script does not continue as if the data were gone.
    pub fn confirms_removal(self, what: &str) -> anyhow::Result<bool> {
        if self.yes {
            return Ok(true);
        }
        eprint!(
            "WARNING!!! Are you sure you want to remove {what}. This operation cannot be undone! (YES,no): "
        );
        let mut answer = String::new();
        std::io::stdin().read_line(&mut answer)?;
        ensure!(
            !answer.is_empty(),
            "nothing was removed, because there was no answer; pass --yes to confirm"
        );
        let is_confirmed = answer.trim_end() == "YES";
        if !is_confirmed {
            report!("Aborting ...");
        }
        Ok(is_confirmed)
    }

    /// Asks only on a terminal. This is for a removal that scripts expect to run without a question.
    pub fn confirms_interactive_removal(self, what: &str) -> anyhow::Result<bool> {
        if std::io::stdin().is_terminal() { self.confirms_removal(what) } else { Ok(true) }
    }
}

/// Splits the values of a repeatable flag at commas. As in Go's flags, a part in double quotes may contain
/// commas, and two double quotes in it stand for one.
pub fn split_list(values: &[String]) -> Vec<String> {
    let mut items = Vec::new();
    for value in values.iter().filter(|value| !value.is_empty()) {
        let (mut item, mut is_quoted, mut letters) = (String::new(), false, value.chars().peekable());
        while let Some(letter) = letters.next() {
            match letter {
                '"' if is_quoted && letters.next_if_eq(&'"').is_some() => item.push('"'),
                '"' if is_quoted || item.is_empty() => is_quoted = !is_quoted,
                ',' if !is_quoted => items.push(std::mem::take(&mut item)),
                _ => item.push(letter),
            }
        }
        items.push(item);
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_list_items_keep_their_commas() {
        let values = [r#"a,"b,c",,"say ""hi""""#, "", r#"x"y"#].map(str::to_owned);
        assert_eq!(split_list(&values), ["a", "b,c", "", r#"say "hi""#, r#"x"y"#]);
    }
}
