//! Translates the parsed settings of the compatibility commands into the native configuration, from which their
//! members are started.
//!
//! Invariant: every pattern in this module is exhaustive. A setting that is added to one of those commands does
//! not compile until it is translated, or marked here as covered by another value.

mod apis;
mod eventstore;
mod server;
#[cfg(test)]
mod tests;

use std::process::ExitCode;

use quorate_command::{print, process};

use crate::settings::{Config, Tls};
use crate::sources::{Problems, Sources};

pub use apis::{balsa, colonies, etcd2, etcd3};
pub use eventstore::eventstore;

/// The flag with which a compatibility command prints its configuration instead of starting.
pub const PRINT_FLAG: &str = "--print-config";

/// The sections that a compatibility command does not take from `QUORATE_...` variables. They determine the
/// member's identity, as do the settings outside any section, and each command has its own options for that.
const IDENTITY_SECTIONS: [&str; 4] = ["cluster", "peer", "tls", "insecure"];

/// Returns whether the compatibility commands read the native setting `key` from its variable.
pub(crate) fn is_shared(key: &str) -> bool {
    key.split_once('.').is_some_and(|(section, _)| !IDENTITY_SECTIONS.contains(&section))
}

/// Returns whether [`complete`] reads this variable.
#[must_use]
pub fn is_shared_variable(name: &str) -> bool {
    let is_named = |variable: String| name == variable || name.strip_suffix("_FILE") == Some(&variable);
    name.starts_with("QUORATE_")
        && crate::all_settings().iter().any(|setting| is_shared(&setting.key) && is_named(setting.variable()))
}

/// Overrides a translated configuration with the `QUORATE_...` variables, which makes every native setting
/// available in every compatibility command.
///
/// # Errors
/// Returns the problems that the variables cause. The command has checked its own options, by its own rules.
fn with_variables(
    config: Config,
    variables: impl IntoIterator<Item = (String, String)>,
) -> Result<Config, Problems> {
    let mut sources = Sources::for_translation(config, variables);
    sources.read_variables();
    sources.finish()
}

/// Removes [`PRINT_FLAG`] from the arguments of a compatibility command, and returns whether it was there.
#[must_use]
pub fn take_print_flag(arguments: &[String]) -> (Vec<String>, bool) {
    let others: Vec<String> =
        arguments.iter().filter(|word| **word != PRINT_FLAG && **word != PRINT_FLAG[1..]).cloned().collect();
    let is_set = others.len() < arguments.len();
    (others, is_set)
}

/// Applies the variables of this process to the translated configuration of `command`, and returns the
/// configuration to start.
///
/// # Errors
/// Returns the exit status if the command has nothing left to do: it has printed the problems, or with `prints`
/// the configuration.
pub fn complete(config: Config, command: &str, prints: bool) -> Result<Config, ExitCode> {
    match with_variables(config, process::variables()) {
        Ok(config) if prints => Err(print::text(&to_file_text(&config, command))),
        Ok(config) => Ok(config),
        Err(problems) => {
            eprintln!("{command}: {problems}");
            Err(ExitCode::FAILURE)
        }
    }
}

/// Returns the file with which `quorate start` runs the same member as `command` does.
fn to_file_text(config: &Config, command: &str) -> String {
    let config = for_start(config.clone());
    let mut text =
        format!("# Printed by '{command} --print-config'. Run it with: quorate start --config FILE\n");
    let body = config.to_file_text();
    if body.contains("{ env = ") {
        text.push_str(
            "# Secrets are not printed. Set the variables below, or replace each with { file = \"PATH\" }.\n",
        );
    }
    if config.force_new_cluster || config.discard_data {
        text.push_str("# Remove force_new_cluster and discard_data after one start.\n");
    }
    text + &body
}

/// Adapts a translated configuration to the stricter rules of `quorate start`, without changing its effect.
fn for_start(mut config: Config) -> Config {
    for tls in [&mut config.tls, &mut config.colonies.tls] {
        if !tls.has_certificate() {
            *tls = Tls::default();
        } else if !tls.verifies_clients() {
            (tls.certificate_users, tls.allowed_common_names, tls.allowed_hostnames) = Default::default();
        }
    }
    config.tls.accept_server_certificates &= config.tls.verifies_clients();
    // The initial passwords matter only to a new cluster.
    config.auth.required |= config.eventstore.admin_password.take().is_some();
    config.eventstore.ops_password = None;
    config.insecure.allow_plaintext = !config.plaintext_ports().is_empty();
    config.insecure.allow_unauthenticated = !config.unauthenticated_ports().is_empty();
    config
}
