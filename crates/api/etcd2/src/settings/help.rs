//! The help page of `quorate etcd2`, generated from the flag table.

use std::fmt::Write as _;

use quorate_server::settings::help::append_wrapped;

use super::table::{ALIASES, FLAGS, Flag};

/// The text that precedes the list of flags.
pub const INTRODUCTION: &str = "\
Run one machine of a cluster, with the flags of etcd 0.4.

Usage:
  quorate etcd2 [flags]
  quorate etcd2 [flags] --print-config    print the equivalent file for 'quorate start'

Example: a cluster of two
  quorate etcd2 -name machine1 -peer-addr 10.0.0.1:7001 -addr 10.0.0.1:4001 -data-dir machines/machine1
  quorate etcd2 -name machine2 -peer-addr 10.0.0.2:7001 -addr 10.0.0.2:4001 -data-dir machines/machine2 \\
    -peers 10.0.0.1:7001

-flag and --flag are the same; a value follows after '=' or a space; the last of repeated flags wins. Settings come from
/etc/etcd/etcd.conf, the file of -config, the environment and the flags; later sources override earlier ones.
";

/// Returns the help page.
#[must_use]
pub fn page() -> String {
    let mut page = format!("{INTRODUCTION}\nFlags:\n");
    for flag in FLAGS {
        let placeholder = flag.kind.placeholder();
        let default = match flag.default {
            "" | "false" => String::new(),
            default => format!(" (default {default})"),
        };
        let _ = writeln!(page, "  -{}{placeholder}{default}", flag.name);
        let mut text = flag_help(flag);
        if let Some(variable) = flag.variables().last() {
            let _ = write!(text, " {variable}.");
        }
        append_wrapped(&mut page, &text);
    }
    let aliases: Vec<String> = ALIASES.iter().map(|(old, current)| format!("-{old} (-{current})")).collect();
    page += "\nDeprecated aliases:\n";
    append_wrapped(&mut page, &aliases.join(", "));
    page
}

/// Returns a flag's help text, with the reason if the flag is ignored.
#[must_use]
pub fn flag_help(flag: &Flag) -> String {
    match flag.ignored {
        None => flag.help.to_owned(),
        Some(reason) => format!("{} Accepted but ignored: {reason}.", flag.help),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_is_listed_once_and_lines_fit_the_width() {
        let page = page();
        for flag in FLAGS {
            let heading = format!("  -{}", flag.name);
            let headings = page.lines().filter(|line| {
                line.split(" (").next().is_some_and(|line| {
                    line.strip_prefix(&heading).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
                })
            });
            assert_eq!(headings.count(), 1, "-{}", flag.name);
        }
        assert!(page.lines().all(|line| line.len() <= 120));
        assert!(page.contains("-C (-peers)"));
    }
}
