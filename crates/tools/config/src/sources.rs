//! Reads a configuration from a file, from variables and from flags, and remembers where each value came from.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use toml::Value as Toml;
use toml::de::{DeTable, DeValue};

use crate::print::{SettingHelp, all_settings};
use crate::settings::{Config, Insecure};
use crate::value::{Input, Node as _};

const VARIABLE_PREFIX: &str = "QUORATE_";
/// The suffix that turns the name of a secret into the name of the file that holds it.
const FILE_SUFFIX: &str = "_file";
/// The Jaro-Winkler similarity above which a name is suggested in place of an unknown one.
const SIMILARITY_MIN: f64 = 0.8;
/// The edit distance up to which an unknown variable counts as a misspelled setting. Other programs, and the
/// other commands of this one, also use variables with the same prefix.
const VARIABLE_TYPOS_MAX: usize = 2;

/// The place where a value was written. The order is that of precedence, lowest first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    File { path: PathBuf, line: usize },
    Variable(String),
    Flag(String),
    Default,
}

impl fmt::Display for Origin {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { path, line } => write!(out, "{}:{line}", path.display()),
            Self::Variable(name) => write!(out, "{name}"),
            Self::Flag(name) => write!(out, "--{name}"),
            Self::Default => write!(out, "default"),
        }
    }
}

/// Everything that is wrong with a configuration, one line for each problem.
#[derive(Debug, PartialEq, Eq)]
pub struct Problems(pub Vec<String>);

impl fmt::Display for Problems {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count = self.0.len();
        write!(out, "the configuration has {count} problem{}:", if count == 1 { "" } else { "s" })?;
        self.0.iter().try_for_each(|problem| write!(out, "\n  {problem}"))
    }
}

impl std::error::Error for Problems {}

/// A configuration that is being read. Each source overrides the ones that were read before it.
pub struct Sources {
    config: Config,
    known: Vec<SettingHelp>,
    variables: BTreeMap<String, String>,
    origins: BTreeMap<String, Origin>,
    /// The keys whose values could not be read. Problems that follow from their absence are not reported.
    unreadable: Vec<String>,
    is_file_unreadable: bool,
    /// Whether the initial values are those of a compatibility command.
    is_translation: bool,
    problems: Vec<(Origin, String)>,
}

impl Sources {
    /// Starts from the values in `config`. `variables` is the environment, in which secrets are looked up.
    pub fn new(config: Config, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        Self {
            config,
            known: all_settings(),
            variables: variables.into_iter().filter(|(_, value)| !value.is_empty()).collect(),
            origins: BTreeMap::new(),
            unreadable: Vec::new(),
            is_file_unreadable: false,
            is_translation: false,
            problems: Vec::new(),
        }
    }

    /// Starts from the values of a compatibility command. Only the shared settings can be read, and only the
    /// problems that they cause are reported.
    pub(crate) fn for_translation(
        config: Config,
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Self {
        let mut sources = Self { is_translation: true, ..Self::new(config, variables) };
        sources.known.retain(|setting| crate::translate::is_shared(&setting.key));
        // These commands keep the defaults of their originals.
        sources.config.insecure = Insecure { allow_plaintext: true, allow_unauthenticated: true };
        sources
    }

    /// Reads a TOML file.
    pub fn read_file(&mut self, path: &Path) {
        match std::fs::read_to_string(path) {
            Ok(text) => self.read_text(path, &text),
            Err(error) => {
                self.is_file_unreadable = true;
                self.problems.push((Origin::Default, format!("cannot read {}: {error}", path.display())));
            }
        }
    }

    /// Reads the text of the TOML file at `path`.
    pub fn read_text(&mut self, path: &Path, text: &str) {
        let origin_at = |offset: usize| {
            let line = 1 + text.bytes().take(offset).filter(|byte| *byte == b'\n').count();
            Origin::File { path: path.to_owned(), line }
        };
        let (table, errors) = DeTable::parse_recoverable(text);
        let mut malformed_lines = Vec::new();
        for error in errors {
            self.is_file_unreadable = true;
            let origin = origin_at(error.span().map_or(0, |span| span.start));
            if !malformed_lines.contains(&origin) {
                // The full error would quote the line, which may hold a secret.
                self.problems.push((origin.clone(), format!("invalid TOML: {}", error.message())));
                malformed_lines.push(origin);
            }
        }
        let mut entries = Vec::new();
        self.flatten("", table.get_ref(), &mut entries);
        entries.sort_by_key(|entry| entry.offset);
        let dir = path.parent().unwrap_or(Path::new(""));
        for FileEntry { key, offset, value } in entries {
            let origin = origin_at(offset);
            match self.find(&key, |setting| setting.key.clone()) {
                _ if malformed_lines.contains(&origin) => {}
                Some(name) => self.assign(&name, Input::Toml { value: &value, dir }, origin),
                None => {
                    let message = self.describe_unknown_key(&key, &value);
                    self.problems.push((origin, message));
                }
            }
        }
    }

    fn flatten(&self, prefix: &str, table: &DeTable<'_>, entries: &mut Vec<FileEntry>) {
        for (name, value) in table {
            let key = format!("{prefix}{}", name.get_ref());
            match value.get_ref() {
                DeValue::Table(table) if self.is_section(&key) => {
                    self.flatten(&format!("{key}."), table, entries)
                }
                value => entries.push(FileEntry { key, offset: name.span().start, value: to_toml(value) }),
            }
        }
    }

    fn sections(&self) -> impl Iterator<Item = &str> {
        self.known.iter().filter_map(|setting| Some(setting.key.rsplit_once('.')?.0))
    }

    fn is_section(&self, key: &str) -> bool {
        self.sections().any(|section| section == key)
    }

    fn describe_unknown_key(&self, key: &str, value: &Toml) -> String {
        if self.is_section(key) {
            let example = self.known.iter().find(|setting| setting.key.starts_with(&format!("{key}.")));
            let example = example.map_or("", |setting| &setting.key);
            return format!("{key} is a section, not a setting; did you mean {example}?");
        }
        if value.is_table() {
            let similar = most_similar(key, self.sections());
            let advice = similar.map(|section| format!("; did you mean [{section}]?")).unwrap_or_default();
            return format!("unknown section [{key}]{advice}");
        }
        let advice =
            self.suggest(key).map(|name| format!("; did you mean {}?", name.spelled(&name.setting.key)));
        format!("unknown key {key}{}", advice.unwrap_or_default())
    }

    /// Reads the `QUORATE_...` variables.
    pub fn read_variables(&mut self) {
        for (variable, text) in self.variables.clone() {
            if !variable.starts_with(VARIABLE_PREFIX) {
                continue;
            }
            let origin = Origin::Variable(variable.clone());
            if let Some(name) = self.find(&normalize(&variable), |setting| normalize(&setting.variable())) {
                self.assign(&name, Input::Text(&text), origin);
                continue;
            }
            let spellings =
                self.names().map(|name| name.spelled(&name.setting.variable()).to_ascii_uppercase());
            let distances = spellings.map(|known| (strsim::damerau_levenshtein(&known, &variable), known));
            // Short names such as QUORATE_PORT, which Kubernetes sets, are close to each other by chance.
            let typos_max = VARIABLE_TYPOS_MAX.min((variable.len() - VARIABLE_PREFIX.len()) / 4);
            if let Some((_, known)) = distances.min().filter(|(distance, _)| *distance <= typos_max) {
                self.problems.push((origin, format!("unknown variable; did you mean {known}?")));
            }
        }
    }

    /// Reads flags of the forms `--name VALUE`, `--name=VALUE` and `--switch`.
    pub fn read_flags(&mut self, arguments: &[String]) {
        let mut rest = arguments.iter().enumerate().peekable();
        while let Some((index, argument)) = rest.next() {
            let Some(body) = argument.strip_prefix("--") else {
                // The argument is not quoted, because it may be a misplaced secret.
                let message = format!("argument {} is not a flag; a file is given with --config", index + 1);
                self.problems.push((Origin::Default, message));
                continue;
            };
            let (flag, inline) = body.split_once('=').map_or((body, None), |(flag, text)| (flag, Some(text)));
            let origin = Origin::Flag(flag.to_owned());
            let name = self.find(&normalize(flag), |setting| normalize(&setting.key));
            let text = match (&name, inline) {
                (_, Some(text)) => Some(text),
                (Some(name), None) if name.setting.placeholder.is_empty() => Some("true"),
                _ => rest.next_if(|(_, next)| !next.starts_with("--")).map(|(_, next)| next.as_str()),
            };
            let message = match (name, text) {
                (None, _) => {
                    let similar = self.suggest(flag).map(|name| name.setting.flag());
                    format!(
                        "unknown flag{}",
                        similar.map(|flag| format!("; did you mean --{flag}?")).unwrap_or_default()
                    )
                }
                (Some(SettingName { setting, is_file: false }), _) if setting.is_secret => {
                    let message = format!(
                        "a secret must not be a flag, because every user can read the process list; use --{} or {}",
                        setting.flag(),
                        setting.variable()
                    );
                    self.unreadable.push(setting.key);
                    message
                }
                (Some(_), None) => "a value is required".to_owned(),
                (Some(name), Some(text)) => {
                    self.assign(&name, Input::Text(text), origin);
                    continue;
                }
            };
            self.problems.push((origin, message));
        }
    }

    fn names(&self) -> impl Iterator<Item = SettingName> {
        self.known.iter().flat_map(|setting| {
            let forms = if setting.is_secret { &[false, true][..] } else { &[false] };
            forms.iter().map(|&is_file| SettingName { setting: setting.clone(), is_file })
        })
    }

    fn find(&self, written: &str, spell: impl Fn(&SettingHelp) -> String) -> Option<SettingName> {
        self.names().find(|name| name.spelled(&spell(&name.setting)) == written)
    }

    /// Returns the setting that was most likely meant: one with a similar name, or with the same name in another
    /// section.
    fn suggest(&self, written: &str) -> Option<SettingName> {
        let last_part = |key: &str| normalize(key.rsplit('.').next().unwrap_or(key));
        let section = |key: &str| key.rsplit_once('.').map(|(section, _)| section.to_owned());
        let score = |name: &SettingName| {
            let key = name.spelled(&name.setting.key);
            let whole = strsim::normalized_damerau_levenshtein(&normalize(&key), &normalize(written));
            let last = strsim::jaro_winkler(&last_part(&key), &last_part(written));
            let is_in_section = section(&key) == section(written);
            (whole.max(last) >= SIMILARITY_MIN)
                .then_some(whole.max(last) + whole / 10.0 + if is_in_section { 0.05 } else { 0.0 })
        };
        let scored = self.names().filter_map(|name| Some((score(&name)?, name)));
        scored.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, name)| name)
    }

    fn assign(&mut self, name: &SettingName, input: Input<'_>, origin: Origin) {
        let key = &name.setting.key;
        let same_source =
            |earlier: &&Origin| std::mem::discriminant(*earlier) == std::mem::discriminant(&origin);
        if let Some(earlier) = self.origins.get(key).filter(same_source).filter(|_| name.setting.is_secret) {
            self.problems.push((origin, format!("{key} is also set by {earlier}; keep only one of them")));
            return;
        }
        let reference;
        let input = match input {
            _ if !name.is_file => input,
            Input::Toml { value, dir } => {
                reference = file_reference(value.clone());
                Input::Toml { value: &reference, dir }
            }
            Input::Text(path) => {
                reference = file_reference(path.into());
                Input::Toml { value: &reference, dir: Path::new("") }
            }
        };
        let mut result = Ok(());
        self.config.visit("", "", &mut |visited, _, setting| {
            if visited == key {
                result = setting.assign(input);
            }
        });
        match result {
            Ok(()) => drop(self.origins.insert(key.clone(), origin)),
            Err(reason) => {
                self.unreadable.push(key.clone());
                self.problems.push((origin, format!("{key}: {reason}")));
            }
        }
    }

    /// Returns where a setting, or the first setting of a section, was written.
    fn origin_of(&self, key: &str) -> Origin {
        let within = self.origins.iter().filter(|(known, _)| is_within(known, key));
        within.map(|(_, origin)| origin.clone()).min().unwrap_or(Origin::Default)
    }

    /// Loads the secrets, checks the configuration as a whole, and returns it.
    ///
    /// # Errors
    /// Returns all problems of all sources, in the order in which they were written.
    pub fn finish(mut self) -> Result<Config, Problems> {
        self.load_secrets();
        // Without the complete file, every conclusion from a missing setting would be misleading.
        let is_unchanged = self.is_translation && self.origins.is_empty();
        let conflicts =
            if self.is_file_unreadable || is_unchanged { Vec::new() } else { self.config.conflicts() };
        for conflict in conflicts {
            let involves = |unreadable: &String| conflict.keys.iter().any(|key| is_within(unreadable, key));
            if self.unreadable.iter().any(involves) {
                continue;
            }
            let mut origins = conflict.keys.iter().map(|key| (key, self.origin_of(key)));
            let first = origins.find(|(_, origin)| *origin != Origin::Default);
            if self.is_translation && first.is_none() {
                continue;
            }
            let others = origins.filter(|(_, origin)| *origin != Origin::Default);
            let others: Vec<String> =
                others.map(|(key, origin)| format!("{key} is set at {origin}")).collect();
            let others = if others.is_empty() { String::new() } else { format!(" ({})", others.join(", ")) };
            let origin = first.map_or(Origin::Default, |(_, origin)| origin);
            self.problems.push((origin, format!("{}{others}", conflict.message)));
        }
        self.into_result()
    }

    fn load_secrets(&mut self) {
        let (variables, mut failures) = (&self.variables, Vec::new());
        self.config.visit("", "", &mut |key, _, setting| {
            if let Some(Err(reason)) =
                setting.as_secret().map(|secret| secret.load(&|name| variables.get(name).cloned()))
            {
                failures.push((key.to_owned(), reason));
            }
        });
        for (key, reason) in failures {
            self.problems.push((self.origin_of(&key), format!("{key}: {reason}")));
            self.unreadable.push(key);
        }
    }

    fn into_result(mut self) -> Result<Config, Problems> {
        if self.problems.is_empty() {
            return Ok(self.config);
        }
        self.problems.sort_by(|a, b| a.0.cmp(&b.0));
        let line = |(origin, message): (Origin, String)| match origin {
            Origin::Default => message,
            origin => format!("{origin}: {message}"),
        };
        Err(Problems(self.problems.into_iter().map(line).collect()))
    }
}

/// A value in a file, with its full key and the byte offset of that key.
struct FileEntry {
    key: String,
    offset: usize,
    value: Toml,
}

/// One of the names under which a setting can be given.
struct SettingName {
    setting: SettingHelp,
    /// Whether the value is the path of a file that holds a secret.
    is_file: bool,
}

impl SettingName {
    fn spelled(&self, plain: &str) -> String {
        format!("{plain}{}", if self.is_file { FILE_SUFFIX } else { "" })
    }
}

/// Returns whether `key` is `other`, or belongs to the section `other`.
pub(crate) fn is_within(key: &str, other: &str) -> bool {
    key.strip_prefix(other).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

fn normalize(name: &str) -> String {
    name.to_ascii_lowercase().replace(['.', '-'], "_")
}

fn most_similar<'a>(written: &str, known: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let scored = known.map(|name| (strsim::jaro_winkler(name, written), name));
    scored
        .filter(|(score, _)| *score >= SIMILARITY_MIN)
        .max_by(|a, b| a.0.total_cmp(&b.0))
        .map(|(_, name)| name)
}

fn file_reference(path: Toml) -> Toml {
    Toml::Table([("file".to_owned(), path)].into_iter().collect())
}

fn to_toml(value: &DeValue<'_>) -> Toml {
    match value {
        DeValue::String(text) => Toml::String(text.to_string()),
        // No setting accepts a float, so an integer that is out of range is rejected as one.
        DeValue::Integer(number) => {
            i64::from_str_radix(number.as_str(), number.radix()).map_or(Toml::Float(f64::MAX), Toml::Integer)
        }
        DeValue::Float(number) => Toml::Float(number.as_str().parse().unwrap_or(f64::NAN)),
        DeValue::Boolean(value) => Toml::Boolean(*value),
        DeValue::Datetime(time) => Toml::Datetime(*time),
        DeValue::Array(items) => Toml::Array(items.iter().map(|item| to_toml(item.get_ref())).collect()),
        DeValue::Table(table) => Toml::Table(
            table.iter().map(|(key, value)| (key.get_ref().to_string(), to_toml(value.get_ref()))).collect(),
        ),
    }
}
