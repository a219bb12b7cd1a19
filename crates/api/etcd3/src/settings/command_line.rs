//! Parses the command line of `quorate server`.

use quorate_server::settings::go_flags::{FlagError, parse_flags};

use super::values::{FlagValues, ValueSource};
use super::{ValueKind, find};

/// The result of parsing a command line.
#[derive(Debug)]
pub enum ParsedCommandLine {
    /// Help was requested with `-h`, `-help` or `--help`.
    Help,
    Values(FlagValues),
}

/// Parses the arguments of `quorate server`.
pub fn read(arguments: &[String]) -> Result<ParsedCommandLine, FlagError> {
    let mut values = FlagValues::default();
    let lookup = |name: &str| find(name).map(|flag| (flag, flag.kind == ValueKind::Bool));
    let is_complete =
        parse_flags(arguments, lookup, |flag, _, text| values.set(flag, text, ValueSource::Flag))?;
    Ok(if is_complete { ParsedCommandLine::Values(values) } else { ParsedCommandLine::Help })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(arguments: &[&str]) -> FlagValues {
        let arguments: Vec<String> = arguments.iter().map(|&argument| argument.to_owned()).collect();
        match read(&arguments).expect("the arguments are valid") {
            ParsedCommandLine::Values(values) => values,
            ParsedCommandLine::Help => panic!("help was not requested"),
        }
    }

    fn error(arguments: &[&str]) -> FlagError {
        let arguments: Vec<String> = arguments.iter().map(|&argument| argument.to_owned()).collect();
        read(&arguments).expect_err("the arguments are rejected")
    }

    #[test]
    fn flags_accept_one_or_two_dashes_and_both_value_forms() {
        let values =
            values(&["-name", "a", "--data-dir=/x", "--heartbeat-interval", "50", "-election-timeout=500"]);
        assert_eq!(values.text("name"), "a");
        assert_eq!(values.text("data-dir"), "/x");
        assert_eq!(values.uint("heartbeat-interval"), 50);
        assert_eq!(values.uint("election-timeout"), 500);
    }

    #[test]
    fn bare_booleans_do_not_consume_the_next_argument() {
        let values = values(&["--strict-reconfig-check", "--pre-vote=false", "--name", "b"]);
        assert!(values.bool("strict-reconfig-check"));
        assert!(!values.bool("pre-vote"));
        assert_eq!(values.text("name"), "b");
        assert_eq!(error(&["--pre-vote", "false"]), FlagError::UnexpectedArgument("false".to_owned()));
    }

    #[test]
    fn the_last_of_repeated_flags_wins() {
        assert_eq!(values(&["--name", "a", "--name=b", "-name", "c"]).text("name"), "c");
    }

    #[test]
    fn values_may_contain_equals_signs_and_dashes() {
        assert_eq!(
            values(&["--initial-cluster", "a=http://h:1,b=http://h:2"]).text("initial-cluster"),
            "a=http://h:1,b=http://h:2"
        );
        assert_eq!(values(&["--initial-cluster=a=http://h:1"]).text("initial-cluster"), "a=http://h:1");
        assert_eq!(values(&["--quota-backend-bytes", "-1"]).int("quota-backend-bytes"), -1);
    }

    #[test]
    fn malformed_command_lines_are_rejected_with_go_exit_status() {
        for (arguments, expected) in [
            (&["--no-such-flag"][..], FlagError::Unknown("no-such-flag".to_owned())),
            (&["---name", "a"], FlagError::Syntax("---name".to_owned())),
            (&["--=a"], FlagError::Syntax("--=a".to_owned())),
            (&["--name"], FlagError::NoValue("name".to_owned())),
        ] {
            let error = error(arguments);
            assert_eq!(error, expected);
            assert_eq!(error.exit_status(), 2);
        }
        let bad = error(&["--heartbeat-interval=soon"]);
        assert_eq!(
            bad.to_string(),
            "invalid value \"soon\" for flag -heartbeat-interval: must be an integer"
        );
        let bad = error(&["--initial-cluster-state", "old"]);
        assert_eq!(
            bad.to_string(),
            "invalid value \"old\" for flag -initial-cluster-state: must be one of: new, existing"
        );
        for extra in [&["start"][..], &["--name", "a", "-"], &["--", "x"]] {
            assert_eq!(error(extra).exit_status(), 1, "{extra:?}");
        }
    }

    #[test]
    fn all_spellings_of_help_are_recognized() {
        for help in ["-h", "--h", "-help", "--help"] {
            assert!(matches!(read(&[help.to_owned()]), Ok(ParsedCommandLine::Help)), "{help}");
        }
    }
}
