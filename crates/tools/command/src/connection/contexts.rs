//! `quorate context`: connection settings that are saved under a name.
//!
//! Invariant: the file contains no secrets, only the paths of files that do.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context as _;
use clap::{Parser, Subcommand};
use quorate_admin_wire::{AdminError, ErrorCode};
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{ConnectionArgs, EnvLookup, environment};
use crate::command_line;
use crate::output::JsonArgs;
use crate::table::TextTable;

/// The connection settings of one cluster. The names are those of the flags.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub struct SavedContext {
    /// The comma-separated endpoints.
    pub endpoints: Option<String>,
    pub cacert: Option<PathBuf>,
    pub cert: Option<PathBuf>,
    pub key: Option<PathBuf>,
    pub server_name: Option<String>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub insecure_skip_tls_verify: bool,
    pub user: Option<String>,
    pub password_file: Option<PathBuf>,
    pub token_file: Option<PathBuf>,
    pub server_key_file: Option<PathBuf>,
}

impl SavedContext {
    /// Fills in the unset settings from `fallback`.
    pub(super) fn or(self, fallback: Self) -> Self {
        // A password belongs to its user.
        let is_other_user = self.user.is_some() && fallback.user.is_some() && self.user != fallback.user;
        Self {
            endpoints: self.endpoints.or(fallback.endpoints),
            cacert: self.cacert.or(fallback.cacert),
            cert: self.cert.or(fallback.cert),
            key: self.key.or(fallback.key),
            server_name: self.server_name.or(fallback.server_name),
            insecure_skip_tls_verify: self.insecure_skip_tls_verify || fallback.insecure_skip_tls_verify,
            user: self.user.or(fallback.user),
            password_file: self.password_file.or(fallback.password_file.filter(|_| !is_other_user)),
            token_file: self.token_file.or(fallback.token_file),
            server_key_file: self.server_key_file.or(fallback.server_key_file),
        }
    }

    fn paths(&mut self) -> impl Iterator<Item = &mut PathBuf> {
        let Self { cacert, cert, key, password_file, token_file, server_key_file, .. } = self;
        [cacert, cert, key, password_file, token_file, server_key_file].into_iter().flatten()
    }

    /// Makes all paths absolute, so that the context works in any directory.
    fn with_absolute_paths(mut self) -> anyhow::Result<Self> {
        for path in self.paths() {
            if !path.exists() {
                return Err(invalid(format!("the file {} does not exist", path.display())));
            }
            *path = std::path::absolute(&*path)?;
        }
        Ok(self)
    }
}

fn invalid(message: impl Into<String>) -> anyhow::Error {
    ErrorCode::InvalidArgument.error(message).into()
}

/// The contents of the file of saved contexts.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ContextFile {
    /// The context that applies if no endpoints are given.
    pub current: Option<String>,
    pub contexts: BTreeMap<String, SavedContext>,
}

impl ContextFile {
    fn path(lookup: EnvLookup<'_>) -> Option<PathBuf> {
        let home = || lookup("HOME").map(|home| Path::new(&home).join(".config"));
        let config_dir = lookup("XDG_CONFIG_HOME").map(PathBuf::from).or_else(home);
        lookup("QUORATE_CONTEXTS_FILE")
            .map(PathBuf::from)
            .or(config_dir.map(|dir| dir.join("quorate/contexts.toml")))
    }

    /// Reads the file. One that does not exist, or is in a home directory that cannot be entered, is empty.
    pub fn load(lookup: EnvLookup<'_>) -> anyhow::Result<Self> {
        let Some(path) = Self::path(lookup).filter(|path| path.exists()) else { return Ok(Self::default()) };
        let text =
            std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        let mut file: Self =
            toml::from_str(&text).with_context(|| format!("{} is invalid", path.display()))?;
        // Relative paths let a file be copied together with the certificates, as those of `quorate init` are.
        let dir = std::path::absolute(&path)?.with_file_name("");
        for named in file.contexts.values_mut().flat_map(SavedContext::paths) {
            *named = dir.join(&*named);
        }
        Ok(file)
    }

    /// Replaces the file atomically.
    pub fn store(&self, lookup: EnvLookup<'_>) -> anyhow::Result<()> {
        let path = Self::path(lookup).context("HOME is not set; set it or QUORATE_CONTEXTS_FILE")?;
        let write = || {
            let temp_path = path.with_extension(format!("{}.part", std::process::id()));
            path.parent().map_or(Ok(()), std::fs::create_dir_all)?;
            let text =
                toml::to_string(self).map_err(|error| std::io::Error::new(ErrorKind::InvalidData, error))?;
            std::fs::write(&temp_path, text)?;
            std::fs::rename(&temp_path, &path)
        };
        write().with_context(|| format!("cannot write {}", path.display()))
    }

    pub(super) fn get(&self, name: &str) -> Result<SavedContext, AdminError> {
        self.contexts.get(name).cloned().ok_or_else(|| {
            ErrorCode::NotFound.error(format!("no context is named {name:?}; see 'quorate context list'"))
        })
    }

    fn to_table(&self) -> String {
        let mut table = TextTable::new(&["NAME", "CURRENT", "ENDPOINTS", "USER"]);
        for (name, SavedContext { endpoints, user, .. }) in &self.contexts {
            let marker = if self.current.as_ref() == Some(name) { "*" } else { "" };
            let cells = [name, marker, endpoints.as_deref().unwrap_or(""), user.as_deref().unwrap_or("")];
            table.add_row(cells.map(str::to_owned));
        }
        table.to_string()
    }
}

/// Save the endpoints and credentials of a cluster under a name, for all other commands.
///
/// The current context applies whenever no endpoints are given. Contexts are stored in
/// ~/.config/quorate/contexts.toml, or in the file that QUORATE_CONTEXTS_FILE names.
#[derive(Debug, Parser)]
#[command(name = "quorate-context", bin_name = "quorate context", disable_help_subcommand = true)]
pub struct ContextArgs {
    #[command(flatten)]
    output: JsonArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Create a context from the connection flags, or change those settings of an existing one. The first
    /// context becomes the current one.
    #[command(visible_alias = "add")]
    Set {
        name: String,
        #[command(flatten)]
        connection: Box<ConnectionArgs>,
    },
    /// Make a context the current one.
    Use { name: String },
    /// List the contexts.
    List,
    /// Print the settings of a context, by default of the current one.
    Show { name: Option<String> },
    /// Remove a context. The cluster is not affected.
    Remove { name: String },
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run("quorate context", arguments, |args| run(args).map(|()| ExitCode::SUCCESS))
}

fn run(ContextArgs { output, command }: ContextArgs) -> anyhow::Result<()> {
    let mut file = ContextFile::load(&environment)?;
    let (name, change) = match command {
        Command::List => return output.print(&file, || file.to_table()),
        Command::Show { name } => {
            let name = name.or(file.current.clone());
            let context =
                file.get(&name.ok_or_else(|| ErrorCode::NotFound.error("no context is current"))?)?;
            let text = toml::to_string(&context)?;
            return output.print(&context, || text);
        }
        Command::Set { name, connection } => {
            set(&mut file, &name, &connection)?;
            (name, "saved")
        }
        Command::Use { name } => {
            file.get(&name)?;
            file.current = Some(name.clone());
            (name, "is now current")
        }
        Command::Remove { name } => {
            file.get(&name)?;
            file.contexts.remove(&name);
            file.current.take_if(|current| *current == name);
            (name, "removed")
        }
    };
    file.store(&environment)?;
    output.print(&json!({ "name": name, "current": file.current }), || format!("Context {name} {change}"))
}

fn set(file: &mut ContextFile, name: &str, connection: &ConnectionArgs) -> anyhow::Result<()> {
    if connection.password.is_some() || connection.user.as_ref().is_some_and(|user| user.contains(':')) {
        return Err(invalid("a context stores no password; use --password-file, or omit it to be prompted"));
    }
    if connection.context.is_some() || connection.dial_timeout.or(connection.command_timeout).is_some() {
        return Err(invalid("a context cannot store --context, --dial-timeout or --command-timeout"));
    }
    let context = connection.flags().with_absolute_paths()?.or(file.get(name).unwrap_or_default());
    if context.endpoints.is_none() {
        return Err(invalid("a new context requires --endpoints"));
    }
    if file.contexts.is_empty() {
        file.current = Some(name.to_owned());
    }
    file.contexts.insert(name.to_owned(), context);
    Ok(())
}
