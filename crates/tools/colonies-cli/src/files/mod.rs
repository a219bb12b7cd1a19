//! `colonies fs`: files, which the servers know of, and whose content lies in a store that speaks S3.

mod content;
mod folder;
mod s3;

use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use clap::{Args, Subcommand};
use quorate_colonies_client::session::{At, Session, Signer, Ways, colony, variable};
use quorate_colonies_wire::objects;
use serde_json::json;
use tracing::info;

use content::Files;
use folder::{Folder, confirm, rooted};
use s3::Store;

/// Files of a colony: names, revisions, snapshots. What is in them lies in a store that speaks S3.
///
/// AWS_S3_ENDPOINT, _BUCKET, _ACCESSKEY, _SECRETKEY, _REGION, _TLS and _SKIPVERIFY name that store.
#[derive(Debug, Args)]
pub struct Fs {
    #[command(flatten)]
    at: At,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Args)]
struct File {
    /// Id of one revision of the file.
    #[arg(short = 'i', long, default_value = "")]
    fileid: String,
    /// The label, such as /data.
    #[arg(short, long, default_value = "")]
    label: String,
    /// Name of the file within its label.
    #[arg(short, long, default_value = "")]
    name: String,
}

impl File {
    fn which(&self) -> anyhow::Result<serde_json::Value> {
        let Self { fileid, label, name } = self;
        ensure!(
            !fileid.is_empty() || !(label.is_empty() || name.is_empty()),
            "which file? Say --fileid, or --label and --name"
        );
        Ok(json!({ "fileid": fileid, "label": label, "name": name }))
    }
}

/// The store, if one is named.
fn named_store() -> anyhow::Result<Option<Store>> {
    variable("AWS_S3_ENDPOINT").map(|_| Store::from_environment()).transpose()
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Upload what only a folder has, and download what only its label has.
    Sync {
        #[command(flatten)]
        folder: Folder,
        /// Of a file that differs, the local one counts; with =false the remote one.
        #[arg(long, default_value_t = true, default_missing_value = "true", num_args = 0..=1)]
        #[arg(require_equals = true, action = clap::ArgAction::Set)]
        keeplocal: bool,
        /// Show what is done, also with --yes.
        #[arg(long)]
        syncplans: bool,
        /// The kind of the store.
        #[arg(long = "driver", value_name = "DRIVER", value_parser = ["s3"])]
        _driver: Option<String>,
    },
    /// Remove the files of a folder that its label does not have.
    Clean {
        #[command(flatten)]
        folder: Folder,
        /// Show what is done, also with --yes.
        #[arg(long)]
        cleanplans: bool,
    },
    /// Download a file, or one revision of it.
    Get {
        #[command(flatten)]
        file: File,
        /// Into this folder.
        #[arg(short, long, default_value = ".")]
        dir: PathBuf,
    },
    /// Labels, which files lie under.
    #[command(subcommand)]
    Label(Label),
    /// The newest files of a label.
    Ls {
        /// The label, such as /data.
        #[arg(short, long)]
        label: String,
    },
    /// All revisions of a file, and where they lie.
    Info(File),
    /// Remove a file, or one revision of it, with its content.
    Remove(File),
    /// Which files a label had at a time.
    #[command(subcommand)]
    Snapshot(Snapshot),
}

#[derive(Debug, Subcommand)]
enum Label {
    /// All labels.
    Ls,
    /// Remove the files of a label and of those below it, with their content.
    Remove {
        /// The label, such as /data.
        #[arg(short, long)]
        label: String,
        /// Do not ask.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Subcommand)]
enum Snapshot {
    /// Keep which files a label has now.
    Create {
        /// The label, such as /data.
        #[arg(short, long)]
        label: String,
        /// Name of the snapshot.
        #[arg(short = 'n', long)]
        snapshotname: String,
    },
    /// Download the files of a snapshot, as they were.
    Download {
        #[command(flatten)]
        snapshot: Named,
        /// Into this folder.
        #[arg(short, long, default_value = ".")]
        dir: PathBuf,
    },
    /// All snapshots.
    Ls,
    /// One snapshot.
    Info(Named),
    /// Remove a snapshot.
    Remove(Named),
    /// Remove all snapshots.
    Removeall,
}

#[derive(Debug, Args)]
struct Named {
    /// Id of the snapshot.
    #[arg(short = 'i', long, default_value = "")]
    snapshotid: String,
    /// Name of the snapshot.
    #[arg(short = 'n', long, default_value = "")]
    snapshotname: String,
}

impl Fs {
    pub async fn run(self, ways: &Ways) -> anyhow::Result<()> {
        let session = Session::new(&self.at, ways)?;
        let (key, colony) = (session.key(None, Signer::Member)?, colony(None)?);
        let files = Files { session, key, colony };
        let Files { session, key, colony } = &files;
        match self.command {
            Command::Sync { folder, keeplocal, syncplans, .. } => {
                folder.sync(&files, keeplocal, syncplans).await
            }
            Command::Clean { folder, cleanplans } => folder.clean(&files, cleanplans).await,
            Command::Get { file, dir } => {
                files.fetch(&Store::from_environment()?, file.which()?, &dir, None).await?;
                info!("File downloaded to {}", dir.display());
                Ok(())
            }
            Command::Label(Label::Remove { label, yes }) => remove_label(&files, &label, yes).await,
            Command::Label(Label::Ls) => {
                let labels: Vec<objects::Label> =
                    session.ask("getfilelabelsmsg", key, json!({ "colonyname": colony })).await?;
                session
                    .rows(&labels, &["LABEL", "FILES"], |one| vec![one.name.clone(), one.files.to_string()])
            }
            Command::Ls { label } => {
                let message = json!({ "colonyname": colony, "label": label });
                let files: Vec<objects::FileData> = session.ask("getfilesmsg", key, message).await?;
                session.rows(&files, &["NAME", "SIZE", "CHECKSUM"], |one| {
                    vec![one.name.clone(), one.size.to_string(), one.checksum.clone()]
                })
            }
            Command::Info(file) => {
                let files: Vec<objects::File> = files.ask("getfilemsg", file.which()?).await?;
                let heads = ["NAME", "SIZE", "ADDED", "SERVER", "BUCKET", "OBJECT", "FILEID"];
                session.rows(&files, &heads, |one| {
                    let at = &one.reference.s3object;
                    vec![
                        one.name.clone(),
                        one.size.to_string(),
                        one.added.clone(),
                        if at.port > 0 { format!("{}:{}", at.server, at.port) } else { at.server.clone() },
                        at.bucket.clone(),
                        at.object.clone(),
                        one.fileid.clone(),
                    ]
                })
            }
            Command::Remove(file) => {
                files.remove(named_store()?.as_ref(), file.which()?).await?;
                info!("File removed");
                Ok(())
            }
            Command::Snapshot(snapshot) => snapshot.run(&files).await,
        }
    }
}

async fn remove_label(files: &Files, label: &str, yes: bool) -> anyhow::Result<()> {
    ensure!(!label.is_empty(), "--label is empty; all files lie below /");
    let (store, all) = (named_store()?, files.below(&rooted(label)).await?);
    ensure!(!all.is_empty(), "the label {label} has no files");
    if !yes {
        confirm(&format!("Remove {} files with all their revisions?", all.len()))?;
    }
    for (label, file) in &all {
        files.remove(store.as_ref(), json!({ "label": label, "name": file.name })).await?;
    }
    info!(Files = all.len(), "Label removed");
    Ok(())
}

impl Snapshot {
    async fn run(self, files: &Files) -> anyhow::Result<()> {
        let Files { session, key, colony } = files;
        let named = |named: Named| json!({ "colonyname": colony, "snapshotid": named.snapshotid, "name": named.snapshotname });
        match self {
            Self::Create { label, snapshotname } => {
                let message = json!({ "colonyname": colony, "label": rooted(&label), "name": snapshotname });
                session.one(&session.ask::<objects::Snapshot>("createsnapshotmsg", key, message).await?)
            }
            Self::Download { snapshot, dir } => {
                let store = Store::from_environment()?;
                let snapshot: objects::Snapshot = session.ask("getsnapshotmsg", key, named(snapshot)).await?;
                for id in &snapshot.fileids {
                    let fetched =
                        files.fetch(&store, json!({ "fileid": id }), &dir, Some(&snapshot.label)).await;
                    fetched.with_context(|| format!("the snapshot's file {id}"))?;
                }
                info!(Files = snapshot.fileids.len(), "Snapshot downloaded to {}", dir.display());
                Ok(())
            }
            Self::Ls => {
                let message = json!({ "colonyname": colony });
                let all: Vec<objects::Snapshot> = session.ask("getsnapshotsmsg", key, message).await?;
                session.rows(&all, &["NAME", "LABEL", "FILES", "ADDED", "SNAPSHOTID"], |one| {
                    vec![
                        one.name.clone(),
                        one.label.clone(),
                        one.fileids.len().to_string(),
                        one.added.clone(),
                        one.snapshotid.clone(),
                    ]
                })
            }
            Self::Info(one) => {
                session.one(&session.ask::<objects::Snapshot>("getsnapshotmsg", key, named(one)).await?)
            }
            Self::Remove(one) => {
                session.tell("removesnapshotmsg", key, named(one)).await?;
                info!("Snapshot removed");
                Ok(())
            }
            Self::Removeall => {
                session.tell("removeallsnapshotmsg", key, json!({ "colonyname": colony })).await?;
                info!("Snapshots removed");
                Ok(())
            }
        }
    }
}
