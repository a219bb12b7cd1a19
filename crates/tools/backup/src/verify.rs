//! `quorate backup verify`: checks a backup or an etcd snapshot without restoring it.

use std::path::PathBuf;

use anyhow::Context as _;
use clap::Args;
use quorate_api_etcd3::migrate::etcd3;
use quorate_command::output::JsonArgs;
use quorate_command::progress::Progress;
use serde::Serialize;
use serde_json::json;

use crate::file::Input;
use crate::summary::BackupSummary;

#[derive(Debug, Args)]
pub(crate) struct VerifyArgs {
    /// The backup or etcd snapshot, or - for a backup on standard input
    file: PathBuf,
}

#[derive(Serialize)]
struct VerifyReport<'a> {
    file: &'a PathBuf,
    format: &'static str,
    compressed: bool,
    #[serde(flatten)]
    summary: BackupSummary,
}

impl VerifyArgs {
    pub fn run(&self, output: JsonArgs) -> anyhow::Result<()> {
        let (input, name) = (Input::open(&self.file)?, self.file.display());
        if !input.is_backup() && input.is_regular_file() {
            return self.verify_snapshot(output);
        }
        let progress = input.progress("verifying");
        let file = input.into_backup(Some(&progress)).with_context(|| name.to_string())?;
        let summary = BackupSummary::new(&file.backup, &file.description)?;
        file.backup.verify().with_context(|| name.to_string())?;
        progress.finish();
        let report =
            VerifyReport { file: &self.file, format: "backup", compressed: file.is_compressed, summary };
        output.print(&report, || {
            let summary = &report.summary;
            format!(
                "verified {name}: an intact backup, up to log index {}\n{}",
                summary.log_index,
                summary.to_text()
            )
        })
    }

    fn verify_snapshot(&self, output: JsonArgs) -> anyhow::Result<()> {
        let (progress, name) = (Progress::spinner("verifying"), self.file.display());
        let mut keys = etcd3::snapshot(&self.file, true)
            .with_context(|| format!("{name} is neither a Quorate backup nor a valid etcd snapshot"))?;
        let mut revision = keys.compacted.max(1);
        while let Some(change) = keys.next_change()? {
            revision = revision.max(change.revision);
        }
        progress.finish();
        output.print(&json!({ "file": self.file, "format": "etcd-snapshot", "revision": revision }), || {
            format!("verified {name}: an intact etcd snapshot at revision {revision}; it has only v3 keys, leases and users")
        })
    }
}
