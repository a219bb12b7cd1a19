//! Reads flags from the environment: `ETCD_<NAME>`, and `QUORATE_<NAME>` for Quorate's own flags. The command
//! line takes precedence.

use quorate_server::settings::Notice;

use super::all;
use super::values::{FlagValues, ValueSource};

/// An environment variable with an invalid value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid value {text:?} for {variable}: {reason}")]
pub struct EnvVariableError {
    pub variable: String,
    pub text: String,
    pub reason: String,
}

/// Variables that etcd recognizes but that do not correspond to flags. Images use `ETCD_VERSION` to record
/// what they have installed.
const NON_FLAG_VARIABLES: [&str; 3] = ["ETCD_VERIFY", "ETCD_UNSUPPORTED_ARCH", "ETCD_VERSION"];

/// Flags whose values must never be logged.
const SECRET_FLAGS: [&str; 2] = ["discovery-user", "discovery-password"];

/// The variables that `quorate ctl` and similar commands read, without the `QUORATE_` prefix.
const COMMAND_VARIABLES: [&str; 9] = [
    "ENDPOINTS",
    "CACERT",
    "CERT",
    "KEY",
    "SERVER_NAME",
    "INSECURE_SKIP_TLS_VERIFY",
    "DIAL_TIMEOUT",
    "COMMAND_TIMEOUT",
    "OUTPUT",
];

/// Copies every variable that corresponds to a flag into `values`. An empty variable counts as unset.
pub fn apply(
    values: &mut FlagValues,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<(), EnvVariableError> {
    let mut variables: Vec<(String, String)> = variables
        .into_iter()
        .filter(|(name, text)| {
            (name.starts_with("ETCD_") || name.starts_with("QUORATE_")) && !text.is_empty()
        })
        .collect();
    variables.sort();
    for (variable, text) in variables {
        let Some(flag) = all().find(|flag| flag.name != "version" && flag.variable() == variable) else {
            if NON_FLAG_VARIABLES.contains(&variable.as_str()) {
                values.warn(format!("{variable} is accepted but ignored"));
            } else if !is_command_variable(&variable) {
                values.warn(format!("unrecognized environment variable {variable}"));
            }
            continue;
        };
        if values.source(flag.name) == Some(ValueSource::Flag) {
            values.warn(format!("{variable} is not used because --{} is set", flag.name));
            continue;
        }
        if let Err(reason) = values.set(flag, &text, ValueSource::Environment) {
            return Err(EnvVariableError { variable, text, reason });
        }
        let logged = if SECRET_FLAGS.contains(&flag.name) { variable } else { format!("{variable}={text}") };
        values.notices.push(Notice::info(format!("recognized and used environment variable {logged}")));
    }
    Ok(())
}

/// Returns whether a variable is read by `quorate ctl` and similar commands.
fn is_command_variable(variable: &str) -> bool {
    variable.strip_prefix("QUORATE_").is_some_and(|name| COMMAND_VARIABLES.contains(&name))
}

#[cfg(test)]
mod tests {
    use super::super::{ParsedCommandLine, read};
    use super::*;

    fn values_from(arguments: &[&str], variables: &[(&str, &str)]) -> Result<FlagValues, EnvVariableError> {
        let arguments: Vec<String> = arguments.iter().map(|&argument| argument.to_owned()).collect();
        let Ok(ParsedCommandLine::Values(mut values)) = read(&arguments) else { panic!("unreadable") };
        apply(&mut values, variables.iter().map(|&(name, text)| (name.to_owned(), text.to_owned())))?;
        Ok(values)
    }

    #[test]
    fn variable_sets_its_flag_and_the_command_line_overrides_it() {
        let values = values_from(&["--name", "flag"], &[("ETCD_NAME", "variable"), ("ETCD_DATA_DIR", "/d")])
            .expect("the variables are valid");
        assert_eq!(values.text("name"), "flag");
        assert_eq!(values.text("data-dir"), "/d");
        let notices = values.check_support().expect("all flags are supported");
        assert!(
            notices.iter().any(|n| n.text == "recognized and used environment variable ETCD_DATA_DIR=/d")
        );
        assert!(notices.iter().any(|n| n.text.contains("ETCD_NAME is not used")));
    }

    #[test]
    fn passwords_are_not_logged() {
        let values =
            values_from(&[], &[("ETCD_DISCOVERY_PASSWORD", "secret")]).expect("the variable is valid");
        let notices = values.check_support().expect("all flags are supported");
        assert_eq!(notices[0].text, "recognized and used environment variable ETCD_DISCOVERY_PASSWORD");
    }

    #[test]
    fn unknown_variables_are_reported_and_invalid_values_rejected() {
        let values = values_from(
            &[],
            &[("ETCD_NO_SUCH", "1"), ("HOME", "/"), ("ETCD_NAME", ""), ("QUORATE_ENDPOINTS", "h:1")],
        )
        .expect("unknown variables are not errors");
        let notices = values.check_support().expect("all flags are supported");
        assert_eq!(notices.len(), 1);
        assert_eq!(notices[0].text, "unrecognized environment variable ETCD_NO_SUCH");
        let error =
            values_from(&[], &[("ETCD_PRE_VOTE", "perhaps")]).expect_err("the invalid value is rejected");
        assert_eq!(error.to_string(), "invalid value \"perhaps\" for ETCD_PRE_VOTE: must be true or false");
    }

    #[test]
    fn unsupported_flag_is_rejected_only_when_enabled() {
        let enabled = values_from(&["--proxy=on"], &[]).expect("the flag can be parsed");
        let error = enabled.check_support().expect_err("the unsupported flag is rejected").to_string();
        assert!(
            error.starts_with("--proxy is not supported: ") && error.contains("quorate gateway"),
            "{error}"
        );
        let values = values_from(&["--proxy=off", "--experimental-enable-v2v3="], &[])
            .expect("the flags can be parsed");
        assert_eq!(values.check_support(), Ok(Vec::new()));
    }

    #[test]
    fn ignored_flags_and_deprecated_aliases_are_accepted_with_a_notice() {
        let values = values_from(&["--max-wals=3", "--experimental-compaction-batch-limit=10"], &[])
            .expect("the flags can be parsed");
        let notices = values.check_support().expect("ignored and deprecated flags are accepted");
        assert!(notices.iter().any(|n| n.text.starts_with("--max-wals is accepted but ignored")));
        assert!(notices.iter().any(|n| n.text.contains("deprecated alias of --compaction-batch-limit")));
    }
}
