//! `colonies fs`: manages files whose metadata is stored in the servers and whose content is stored in S3.

mod content;
mod s3;
mod sync;

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use clap::{Args, Subcommand};
use quorate_colonies_client::session::{
    ClientSession, GlobalOptions, ServerAddressArgs, Signer, colony_name, variable,
};
use quorate_colonies_wire::objects;
use serde_json::json;

use crate::console::{Confirmation, report};
use content::FileClient;
use s3::S3Store;
use sync::{SyncDirArgs, confirm, label_of, normalize_label};

/// Manage the files, revisions and snapshots of a colony. File content is stored in an S3-compatible object
/// store.
///
/// AWS_S3_ENDPOINT, _BUCKET, _ACCESSKEY, _SECRETKEY, _REGION, _TLS and _SKIPVERIFY configure that store.
#[derive(Debug, Args)]
pub struct FsArgs {
    #[command(flatten)]
    server_args: ServerAddressArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct FileSelector {
    /// ID of a specific revision of the file.
    #[arg(short = 'i', long, default_value = "")]
    fileid: String,
    /// Label, such as /data.
    #[arg(short, long, default_value = "")]
    label: String,
    /// File name within the label.
    #[arg(short, long, default_value = "")]
    name: String,
}

impl FileSelector {
    fn to_message(&self) -> anyhow::Result<serde_json::Value> {
        let Self { fileid, label, name } = self;
        ensure!(
            !fileid.is_empty() || !(label.is_empty() || name.is_empty()),
            "specify --fileid, or both --label and --name"
        );
        Ok(json!({ "fileid": fileid, "label": label, "name": name }))
    }
}

/// Returns the object store, if the environment configures one.
fn configured_store() -> anyhow::Result<Option<S3Store>> {
    variable("AWS_S3_ENDPOINT").map(|_| S3Store::from_environment()).transpose()
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Upload files that exist only in a directory, and download files that exist only under its label.
    Sync {
        #[command(flatten)]
        sync_dir: SyncDirArgs,
        /// If a file differs, keep the local version; with =false, keep the remote version.
        #[arg(long, default_value_t = true, default_missing_value = "true", num_args = 0..=1)]
        #[arg(require_equals = true, action = clap::ArgAction::Set)]
        keeplocal: bool,
        /// Show the plan even with --yes.
        #[arg(long)]
        syncplans: bool,
        /// Storage driver.
        #[arg(long = "driver", value_name = "DRIVER", value_parser = ["s3"])]
        _driver: Option<String>,
    },
    /// Remove the files in a directory that do not exist under its label.
    Clean {
        #[command(flatten)]
        sync_dir: SyncDirArgs,
        /// Show the plan even with --yes.
        #[arg(long)]
        cleanplans: bool,
    },
    /// Download a file, or a specific revision of it.
    Get {
        #[command(flatten)]
        file: FileSelector,
        /// Destination directory.
        #[arg(short, long, default_value = ".")]
        dir: PathBuf,
    },
    /// Manage the labels under which files are stored.
    #[command(subcommand)]
    Label(LabelCommand),
    /// List the latest revision of each file under a label.
    Ls {
        /// Label, such as /data; defaults to that of the current directory.
        #[arg(short, long)]
        label: Option<String>,
    },
    /// List all revisions of a file and their storage locations.
    Info(FileSelector),
    /// Remove a file, or one revision of it, including its content.
    Remove(FileSelector),
    /// Manage snapshots, which record the files of a label at a point in time.
    #[command(subcommand)]
    Snapshot(SnapshotCommand),
}

#[derive(Debug, Subcommand)]
enum LabelCommand {
    /// List labels.
    Ls,
    /// Remove all files under a label and its sub-labels, including their content.
    Remove {
        /// Label, such as /data.
        #[arg(short, long)]
        label: String,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Subcommand)]
enum SnapshotCommand {
    /// Create a snapshot of a label's current files.
    Create {
        /// Label, such as /data.
        #[arg(short, long)]
        label: String,
        /// Snapshot name.
        #[arg(short = 'n', long)]
        snapshotname: String,
    },
    /// Download the file revisions recorded in a snapshot.
    Download {
        #[command(flatten)]
        snapshot: SnapshotSelector,
        /// Destination directory.
        #[arg(short, long, default_value = ".")]
        dir: PathBuf,
    },
    /// List snapshots.
    Ls,
    /// Show a snapshot.
    Info(SnapshotSelector),
    /// Remove a snapshot.
    Remove(SnapshotSelector),
    /// Remove all snapshots.
    Removeall(Confirmation),
}

#[derive(Debug, Args)]
struct SnapshotSelector {
    /// Snapshot ID.
    #[arg(short = 'i', long, default_value = "")]
    snapshotid: String,
    /// Snapshot name.
    #[arg(short = 'n', long, default_value = "")]
    snapshotname: String,
}

impl FsArgs {
    pub async fn run(self, options: &GlobalOptions) -> anyhow::Result<()> {
        let session = ClientSession::new(&self.server_args, options)?;
        let (key, colony) = (session.key(None, Signer::Member)?, colony_name(None)?);
        let files = FileClient { session, key, colony };
        let FileClient { session, key, colony } = &files;
        match self.command {
            Command::Sync { sync_dir, keeplocal, syncplans, .. } => {
                sync_dir.sync(&files, keeplocal, syncplans).await
            }
            Command::Clean { sync_dir, cleanplans } => sync_dir.clean(&files, cleanplans).await,
            Command::Get { file, dir } => {
                files.fetch(&S3Store::from_environment()?, file.to_message()?, &dir, None).await?;
                report!("Downloaded file", DownloadDir = dir.display());
                Ok(())
            }
            Command::Label(LabelCommand::Remove { label, yes }) => remove_label(&files, &label, yes).await,
            Command::Label(LabelCommand::Ls) => {
                let labels: Vec<objects::Label> =
                    session.request("getfilelabelsmsg", key, json!({ "colonyname": colony })).await?;
                session.print_rows(&labels, &["LABEL", "FILES"], |item| {
                    vec![item.name.clone(), item.files.to_string()]
                })
            }
            Command::Ls { label } => {
                let label = label.map_or_else(|| label_of(".".as_ref(), None), Ok)?;
                let message = json!({ "colonyname": colony, "label": label });
                let files: Vec<objects::FileData> = session.request("getfilesmsg", key, message).await?;
                session.print_rows(&files, &["NAME", "SIZE", "CHECKSUM"], |item| {
                    vec![item.name.clone(), item.size.to_string(), item.checksum.clone()]
                })
            }
            Command::Info(file) => {
                let files: Vec<objects::File> = files.request("getfilemsg", file.to_message()?).await?;
                let headers = ["NAME", "SIZE", "ADDED", "SERVER", "BUCKET", "OBJECT", "FILEID"];
                session.print_rows(&files, &headers, |item| {
                    let location = &item.reference.s3object;
                    vec![
                        item.name.clone(),
                        item.size.to_string(),
                        item.added.clone(),
                        if location.port > 0 {
                            format!("{}:{}", location.server, location.port)
                        } else {
                            location.server.clone()
                        },
                        location.bucket.clone(),
                        location.object.clone(),
                        item.fileid.clone(),
                    ]
                })
            }
            Command::Remove(file) => {
                files.remove(configured_store()?.as_ref(), file.to_message()?).await?;
                report!("Removed file (local file is not removed)");
                Ok(())
            }
            Command::Snapshot(snapshot) => snapshot.run(&files).await,
        }
    }
}

async fn remove_label(files: &FileClient, label: &str, yes: bool) -> anyhow::Result<()> {
    ensure!(!label.is_empty(), "--label is empty; use / to select all files");
    let (store, all) = (configured_store()?, files.list_recursive(&normalize_label(label)).await?);
    ensure!(!all.is_empty(), "the label {label} has no files");
    if !yes {
        confirm(&format!("Remove {} files with all their revisions?", all.len()))?;
    }
    for (label, file) in &all {
        files.remove(store.as_ref(), json!({ "label": label, "name": file.name })).await?;
    }
    report!("Label removed", Files = all.len());
    Ok(())
}

impl SnapshotCommand {
    async fn run(self, files: &FileClient) -> anyhow::Result<()> {
        let FileClient { session, key, colony } = files;
        let selector = |selector: SnapshotSelector| json!({ "colonyname": colony, "snapshotid": selector.snapshotid, "name": selector.snapshotname });
        match self {
            Self::Create { label, snapshotname } => {
                let message =
                    json!({ "colonyname": colony, "label": normalize_label(&label), "name": snapshotname });
                let snapshot: objects::Snapshot = session.request("createsnapshotmsg", key, message).await?;
                report!("Snapshot created", Label = snapshot.label, SnapshotName = snapshot.name);
                session.print_object(&snapshot)
            }
            Self::Download { snapshot, dir } => {
                let store = S3Store::from_environment()?;
                let snapshot: objects::Snapshot =
                    session.request("getsnapshotmsg", key, selector(snapshot)).await?;
                for id in &snapshot.fileids {
                    let fetched =
                        files.fetch(&store, json!({ "fileid": id }), &dir, Some(&snapshot.label)).await;
                    fetched.with_context(|| format!("cannot download file {id} of the snapshot"))?;
                }
                report!("Downloaded snapshot", DownloadDir = dir.display(), Files = snapshot.fileids.len());
                Ok(())
            }
            Self::Ls => {
                let message = json!({ "colonyname": colony });
                let all: Vec<objects::Snapshot> = session.request("getsnapshotsmsg", key, message).await?;
                session.print_rows(&all, &["NAME", "LABEL", "FILES", "ADDED", "SNAPSHOTID"], |item| {
                    vec![
                        item.name.clone(),
                        item.label.clone(),
                        item.fileids.len().to_string(),
                        item.added.clone(),
                        item.snapshotid.clone(),
                    ]
                })
            }
            Self::Info(item) => session.print_object(
                &session.request::<objects::Snapshot>("getsnapshotmsg", key, selector(item)).await?,
            ),
            Self::Remove(item) => {
                session.send("removesnapshotmsg", key, selector(item)).await?;
                report!("Snapshot removed");
                Ok(())
            }
            Self::Removeall(confirmation) => {
                if confirmation.confirms_removal(&format!("all snapshots in colony <{colony}>"))? {
                    session.send("removeallsnapshotmsg", key, json!({ "colonyname": colony })).await?;
                    report!("All snapshots removed");
                }
                Ok(())
            }
        }
    }
}
