//! The help page of `quorate server`, generated from the flag table.

use std::fmt::Write as _;

use quorate_server::settings::help::append_wrapped;

use super::{Flag, FlagGroup, FlagSupport, all};

/// The hint printed after a command-line error.
pub const USAGE_HINT: &str = "Run 'quorate server --help' for a list of flags.";

/// The text that precedes the list of flags.
pub const INTRODUCTION: &str = "\
Run one member of a cluster.

Usage:
  quorate server [flags]
  quorate server --config-file quorate.yaml
  quorate server [flags] --print-config    print the equivalent file for 'quorate start'

Example: the first of three initial members
  quorate server --name m1 \\
    --listen-peer-urls http://10.0.0.1:2380 --initial-advertise-peer-urls http://10.0.0.1:2380 \\
    --listen-client-urls http://10.0.0.1:2379 --advertise-client-urls http://10.0.0.1:2379 \\
    --initial-cluster m1=http://10.0.0.1:2380,m2=http://10.0.0.2:2380,m3=http://10.0.0.3:2380

The flags are etcd's. -flag and --flag are the same; a value follows after '=' or a space; the last of repeated flags
wins. Each flag can also come from the environment: ETCD_ and its name in capitals with '_' for '-', such as
ETCD_DATA_DIR. A flag overrides its variable; a configuration file replaces both.
";

/// Returns the help page.
#[must_use]
pub fn page() -> String {
    let mut page = String::from(INTRODUCTION);
    for (group, title) in FlagGroup::ALL {
        let _ = writeln!(page, "\n{title}:");
        for flag in all().filter(|flag| flag.group == group) {
            describe(&mut page, flag);
        }
    }
    page
}

fn describe(page: &mut String, flag: &Flag) {
    let default = match flag.default {
        "" | "false" => String::new(),
        default if default.contains(' ') => String::new(),
        default => format!(" (default {default})"),
    };
    let _ = writeln!(page, "  --{}{}{default}", flag.name, flag.kind.placeholder());
    append_wrapped(page, &flag_help(flag));
}

/// Returns a flag's help text, including how Quorate treats it.
#[must_use]
pub fn flag_help(flag: &Flag) -> String {
    match flag.support {
        FlagSupport::Supported => flag.help.to_owned(),
        FlagSupport::Unsupported(reason) => format!("{} Not supported: {reason}.", flag.help),
        FlagSupport::Ignored(reason) => format!("{} Accepted but ignored: {reason}.", flag.help),
        FlagSupport::Renamed(current) => format!("Deprecated alias of --{current}."),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flag_is_listed_once_and_lines_fit_the_width() {
        let page = page();
        for flag in all() {
            let headings = page
                .lines()
                .filter(|line| {
                    line.trim_start().split([' ', '=']).next() == Some(&format!("--{}", flag.name))
                })
                .filter(|line| line.starts_with("  --"))
                .count();
            assert_eq!(headings, 1, "--{}", flag.name);
        }
        assert!(page.lines().all(|line| line.len() <= 120));
    }
}
