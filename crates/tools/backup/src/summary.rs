//! What the commands report about a backup.

use quorate_member::backed_up_members;
use quorate_store::{Backup, BackupError};
use serde::Serialize;

use crate::file::BackupDescription;
use crate::start_command::Mode;

/// The origin of a backup. The field names are those of the `--json` output.
#[derive(Debug, Serialize)]
pub(crate) struct BackupSummary {
    pub cluster_id: String,
    /// The index of the last log entry that the backup contains.
    pub log_index: u64,
    pub created: Option<String>,
    pub mode: Option<String>,
    pub members: Vec<BackedUpMember>,
}

/// A member of the cluster at the time of the backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct BackedUpMember {
    pub name: String,
    pub peer_urls: Vec<String>,
    pub client_urls: Vec<String>,
    pub is_learner: bool,
}

impl BackedUpMember {
    /// Returns a voter whose client URLs are not known.
    pub fn new(name: String, peer_urls: Vec<String>) -> Self {
        Self { name, peer_urls, client_urls: Vec::new(), is_learner: false }
    }
}

impl BackupSummary {
    pub fn new(backup: &Backup, description: &BackupDescription) -> Result<Self, BackupError> {
        let members = backed_up_members(backup)?.into_iter().map(|member| BackedUpMember {
            name: member.name,
            peer_urls: member.peer_urls,
            // Some APIs publish settings as URLs with other schemes.
            client_urls: member.client_urls.into_iter().filter(|url| url.starts_with("http")).collect(),
            is_learner: member.is_learner,
        });
        Ok(Self {
            cluster_id: backup.source().cluster.to_string(),
            log_index: backup.meta().applied_index.0,
            created: description.created.clone(),
            mode: description.mode.clone(),
            members: members.collect(),
        })
    }

    /// Returns the server command that the backed-up member ran, if it is known.
    pub fn known_mode(&self) -> Option<Mode> {
        self.mode.as_deref().and_then(Mode::from_name)
    }

    /// Returns the lines that describe the origin.
    pub fn to_text(&self) -> String {
        let names: Vec<&str> = self.members.iter().map(|member| member.name.as_str()).collect();
        let mode = self.mode.as_ref().map(|mode| format!(" (quorate {mode})")).unwrap_or_default();
        let mut text = format!("source   cluster {}{mode}, with {}\n", self.cluster_id, names.join(", "));
        if let Some(created) = &self.created {
            text += &format!("taken    {created}\n");
        }
        text
    }
}
