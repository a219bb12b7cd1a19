//! Describes log entries to operators.

use std::fmt::{self, Debug, Write as _};

use quorate_consensus::Entry;
use quorate_ids::WallTime;
use quorate_models::{Command, ModelId, keys, streams, tree};

use crate::envelope::Envelope;
use crate::membership::MembershipRequest;
use crate::pipeline::envelope_of;

/// A decoded log entry. Only [`Self::command`] reveals anything that a client sent.
pub struct EntrySummary {
    /// The time at which the leader proposed the entry. A new leader's first entry has none.
    pub wall_time: Option<WallTime>,
    content: EntryContent,
}

enum EntryContent {
    NewTerm,
    Membership(MembershipRequest),
    Command(Box<Command>),
    Undecodable { reason: String },
}

impl EntryContent {
    fn decode(envelope: &Envelope) -> Result<Self, String> {
        if envelope.model == ModelId::MEMBER {
            return MembershipRequest::decode(&envelope.command)
                .map(Self::Membership)
                .map_err(|e| e.to_string());
        }
        let command = Command::decode(envelope.model, &envelope.command).map_err(|e| e.to_string())?;
        Ok(Self::Command(Box::new(command)))
    }
}

impl EntrySummary {
    #[must_use]
    pub fn new(entry: &Entry) -> Self {
        let Some(envelope) = envelope_of(entry) else {
            return Self { wall_time: None, content: EntryContent::NewTerm };
        };
        let wall_time = envelope.as_ref().ok().map(|envelope| envelope.wall_time);
        let content = envelope.and_then(|envelope| EntryContent::decode(&envelope));
        Self { wall_time, content: content.unwrap_or_else(|reason| EntryContent::Undecodable { reason }) }
    }

    /// Returns the name of the entry's model, such as `keys`.
    #[must_use]
    pub fn model(&self) -> String {
        match &self.content {
            EntryContent::NewTerm => "raft".to_owned(),
            EntryContent::Membership(_) => "member".to_owned(),
            EntryContent::Command(command) => variant_name(command).to_lowercase(),
            EntryContent::Undecodable { .. } => "unknown".to_owned(),
        }
    }

    /// Returns the kind of the entry's command, such as `Put`.
    #[must_use]
    pub fn kind(&self) -> String {
        match &self.content {
            EntryContent::NewTerm => "NewTerm".to_owned(),
            EntryContent::Membership(request) => variant_name(request),
            EntryContent::Command(command) => command_kind(command),
            EntryContent::Undecodable { .. } => "Undecodable".to_owned(),
        }
    }

    /// Returns the whole command on one line, including any secrets in it. The format is not stable.
    #[must_use]
    pub fn command(&self) -> String {
        match &self.content {
            EntryContent::NewTerm => self.kind(),
            EntryContent::Membership(request) => format!("{request:?}"),
            EntryContent::Command(command) => format!("{command:?}"),
            EntryContent::Undecodable { reason } => reason.clone(),
        }
    }
}

/// Returns the kind of `command`, or of the command that it wraps on behalf of a user.
fn command_kind(command: &Command) -> String {
    match command {
        Command::Keys(keys::Command::Authorized { command, .. }) => variant_name(command),
        Command::Keys(command) => variant_name(command),
        Command::Tree(tree::Command::Authorized { command, .. }) => variant_name(command),
        Command::Tree(command) => variant_name(command),
        Command::Jobs(command) => variant_name(&command.action),
        Command::Streams(command) => streams_kind(command),
        Command::Erasure(command) => variant_name(command),
        Command::Staged(command) => variant_name(command),
    }
}

fn streams_kind(command: &streams::Command) -> String {
    match command {
        streams::Command::Authorized { command, .. } => streams_kind(command),
        streams::Command::Subscription(inner) => format!("Subscription{}", variant_name(inner)),
        streams::Command::Upload(inner) => format!("Upload{}", variant_name(inner)),
        _ => variant_name(command),
    }
}

/// Returns the name of an enum's variant, which is the first word of its derived `Debug` output. Formatting
/// stops there, so the fields are never visited.
fn variant_name(value: &dyn Debug) -> String {
    struct FirstWord(String);

    impl fmt::Write for FirstWord {
        fn write_str(&mut self, text: &str) -> fmt::Result {
            let end = text.find(|c: char| !c.is_ascii_alphanumeric());
            self.0.push_str(&text[..end.unwrap_or(text.len())]);
            if end.is_some() { Err(fmt::Error) } else { Ok(()) }
        }
    }

    let mut name = FirstWord(String::new());
    let _ = write!(name, "{value:?}");
    name.0
}
