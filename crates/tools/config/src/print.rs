//! Describes the settings, and writes a configuration as a TOML file.

use std::fmt::Write as _;

use toml::Value as Toml;

use crate::settings::Config;
use crate::value::{Node as _, Secret, SecretSource};

/// The description of a setting.
#[derive(Clone, Debug)]
pub struct SettingHelp {
    /// The key in the file, with its sections, such as `raft.election_timeout`.
    pub key: String,
    pub help: &'static str,
    /// The placeholder for the value. It is empty for a switch.
    pub placeholder: String,
    /// The default as it is written in a file, unless it is empty or depends on other settings.
    pub default: Option<String>,
    pub is_secret: bool,
}

impl SettingHelp {
    /// Returns the name of the flag. For a secret, that flag names a file.
    #[must_use]
    pub fn flag(&self) -> String {
        format!("{}{}", self.key.replace(['.', '_'], "-"), if self.is_secret { "-file" } else { "" })
    }

    /// Returns the name of the environment variable.
    #[must_use]
    pub fn variable(&self) -> String {
        variable_name(&self.key)
    }
}

fn variable_name(key: &str) -> String {
    format!("QUORATE_{}", key.to_ascii_uppercase().replace('.', "_"))
}

/// Returns all settings in the order of their declaration.
#[must_use]
pub fn all_settings() -> Vec<SettingHelp> {
    let mut settings = Vec::new();
    Config::default().visit("", "", &mut |key, help, setting| {
        let default = setting.to_toml().map(|value| value.to_string());
        settings.push(SettingHelp {
            key: key.to_owned(),
            help: help.trim(),
            placeholder: setting.placeholder(),
            default: default.filter(|text| !matches!(text.as_str(), "[]" | "\"\"" | "false")),
            is_secret: setting.is_secret(),
        });
    });
    settings
}

impl Config {
    /// Returns the key and the value of every setting. A secret is replaced by a reference to its source.
    fn values(&self) -> Vec<(String, Option<Toml>)> {
        let mut values = Vec::new();
        self.clone().visit("", "", &mut |key, _, setting| {
            if let Some(secret) = setting.as_secret().filter(|secret| secret.source == SecretSource::Inline) {
                *secret = Secret::from_variable(&variable_name(key), String::new());
            }
            values.push((key.to_owned(), setting.to_toml()));
        });
        values
    }

    /// Returns the settings that differ from their defaults.
    pub(crate) fn changed(&self) -> Vec<(String, Toml)> {
        let changed =
            self.values().into_iter().zip(Self::default().values()).filter(|(own, default)| own != default);
        changed.filter_map(|((key, value), _)| Some((key, value?))).collect()
    }

    /// Returns a TOML file with the settings that differ from their defaults. Paths are absolute, and secrets
    /// are references to a file or a variable.
    #[must_use]
    pub fn to_file_text(&self) -> String {
        let (mut text, mut current_section) = (String::new(), String::new());
        for (key, value) in self.changed() {
            let (section, name) = key.rsplit_once('.').unwrap_or(("", &key));
            if section != current_section {
                current_section = section.to_owned();
                let _ = writeln!(text, "\n[{section}]");
            }
            let _ = writeln!(text, "{name} = {value}");
        }
        text
    }
}
