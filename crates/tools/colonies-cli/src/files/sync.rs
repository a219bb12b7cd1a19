//! `fs sync` and `fs clean`. A local directory corresponds to a label, and its subdirectories to the
//! sub-labels.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::Args;
use quorate_colonies_client::session::read_json;
use quorate_colonies_wire::objects::FileData;
use serde::Serialize;
use serde_json::json;

use super::content::{FileClient, PARTIAL_PREFIX, checksum, download, relative};
use super::s3::S3Store;
use crate::console::report;

/// The name of the file that records a directory's label.
const LABEL_FILE: &str = ".cfs";

#[derive(Debug, Args)]
pub struct SyncDirArgs {
    /// Local directory.
    #[arg(short, long, default_value = ".")]
    dir: PathBuf,
    /// Label of the directory; defaults to the one it was last synchronized with.
    #[arg(short, long)]
    label: Option<String>,
    /// Show the plan without executing it.
    #[arg(long)]
    dry: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    yes: bool,
    /// Print only errors.
    #[arg(long = "quite", visible_alias = "quiet", requires = "yes")]
    quiet: bool,
}

/// The planned action for one file.
#[derive(Serialize)]
struct SyncAction {
    action: &'static str,
    /// The path relative to the directory.
    file: PathBuf,
    /// The remote file, if the action is a download.
    #[serde(skip)]
    remote: Option<FileData>,
}

/// Normalizes a label to its stored form, with a leading slash and no trailing slash.
pub fn normalize_label(label: &str) -> String {
    format!("/{}", label.trim_matches('/'))
}

/// Returns the given label, or else the one with which `dir` was last synchronized.
pub fn label_of(dir: &std::path::Path, given: Option<String>) -> anyhow::Result<String> {
    let recorded = || Some(read_json(&dir.join(LABEL_FILE)).ok()?["label"].as_str()?.to_owned());
    let label = given.or_else(recorded).filter(|label| !label.is_empty());
    Ok(normalize_label(&label.context("the directory has never been synchronized; specify --label")?))
}

/// Asks for confirmation on the terminal, and fails unless the user agrees.
pub fn confirm(question: &str) -> anyhow::Result<()> {
    eprint!("{question} (yes, no): ");
    let mut input = String::new();
    std::io::stdin().read_line(&mut input)?;
    ensure!(
        matches!(input.trim().to_lowercase().as_str(), "y" | "yes"),
        "aborted without changes; use --yes to skip the confirmation"
    );
    Ok(())
}

impl SyncDirArgs {
    pub async fn sync(&self, files: &FileClient, keep_local: bool, show_plan: bool) -> anyhow::Result<()> {
        let (root_label, mut local, mut plan) = (self.label()?, self.list_local_files()?, Vec::new());
        for (file, remote) in remote(files, &root_label).await? {
            match local.remove(&file) {
                true if checksum(&self.dir.join(&file))? == remote.checksum => {}
                true if keep_local => plan.push(SyncAction { action: "replace remote", file, remote: None }),
                true => plan.push(SyncAction { action: "replace local", file, remote: Some(remote) }),
                false => plan.push(SyncAction { action: "download", file, remote: Some(remote) }),
            }
        }
        plan.extend(local.into_iter().map(|file| SyncAction { action: "upload", file, remote: None }));
        if !self.confirm_plan(files, &plan, show_plan)? {
            return Ok(());
        }
        let store = S3Store::from_environment()?;
        if plan.iter().any(|step| step.remote.is_none()) {
            store.ensure_bucket().await?;
        }
        write_label_file(&self.dir, &root_label)?;
        for SyncAction { action, file, remote } in &plan {
            let (subdir, name) = (file.parent().unwrap_or(file), file.file_name().unwrap_or_default());
            let label = normalize_label(&format!("{root_label}/{}", subdir.display()));
            let result = match remote {
                Some(remote) => download(&store, remote, &self.dir, file).await,
                None => files.upload(&store, &self.dir.join(file), &label, &name.to_string_lossy()).await,
            };
            result.with_context(|| format!("cannot {action} {}", file.display()))?;
            write_label_file(&self.dir.join(subdir), &label)?;
            if !self.quiet {
                report!(format!("{action} {}", file.display()));
            }
        }
        Ok(())
    }

    pub async fn clean(&self, files: &FileClient, show_plan: bool) -> anyhow::Result<()> {
        let root_label = self.label()?;
        let remote = remote(files, &root_label).await?;
        ensure!(
            !remote.is_empty(),
            "the label {root_label} has no files, so cleaning would empty the directory"
        );
        let surplus = self.list_local_files()?.into_iter().filter(|file| !remote.contains_key(file));
        let plan: Vec<SyncAction> =
            surplus.map(|file| SyncAction { action: "remove", file, remote: None }).collect();
        if !self.confirm_plan(files, &plan, show_plan)? {
            return Ok(());
        }
        for SyncAction { file, .. } in &plan {
            fs::remove_file(self.dir.join(file))
                .with_context(|| format!("cannot remove {}", file.display()))?;
            for ancestor in file.ancestors().skip(1).filter(|ancestor| *ancestor != Path::new("")) {
                let ancestor = self.dir.join(ancestor);
                if fs::read_dir(&ancestor)?
                    .all(|entry| entry.is_ok_and(|entry| entry.file_name() == LABEL_FILE))
                {
                    fs::remove_dir_all(ancestor)?;
                }
            }
            if !self.quiet {
                report!(format!("remove {}", file.display()));
            }
        }
        Ok(())
    }

    /// Shows the plan and asks for confirmation as the flags require. Returns whether to execute the plan.
    fn confirm_plan(&self, files: &FileClient, plan: &[SyncAction], show_plan: bool) -> anyhow::Result<bool> {
        if plan.is_empty() && !files.session.json {
            if !self.quiet {
                report!("Nothing to do");
            }
        } else if show_plan || self.dry || !self.yes || files.session.json {
            files.session.print_rows(plan, &["ACTION", "FILE"], |step| {
                vec![step.action.to_owned(), step.file.display().to_string()]
            })?;
        }
        if !(self.dry || self.yes || plan.is_empty()) {
            confirm("Continue?")?;
        }
        Ok(!self.dry)
    }

    fn label(&self) -> anyhow::Result<String> {
        label_of(&self.dir, self.label.clone())
    }

    /// Lists the files in the directory recursively. Symbolic links to files are included; links to
    /// directories are not followed.
    fn list_local_files(&self) -> anyhow::Result<BTreeSet<PathBuf>> {
        let (mut paths, mut pending) =
            (BTreeSet::new(), Vec::from_iter(self.dir.exists().then(PathBuf::new)));
        while let Some(subdir) = pending.pop() {
            let dir = self.dir.join(&subdir);
            for entry in fs::read_dir(&dir).with_context(|| format!("cannot list {}", dir.display()))? {
                let entry = entry?;
                let name = entry
                    .file_name()
                    .into_string()
                    .ok()
                    .with_context(|| format!("{:?} is not valid UTF-8; rename it", entry.path()))?;
                if entry.file_type()?.is_dir() {
                    pending.push(subdir.join(name));
                } else if entry.path().is_file() && !is_internal_file(&name) {
                    paths.insert(subdir.join(name));
                }
            }
        }
        Ok(paths)
    }
}

fn is_internal_file(name: &str) -> bool {
    name == LABEL_FILE || name.starts_with(PARTIAL_PREFIX)
}

async fn remote(files: &FileClient, root_label: &str) -> anyhow::Result<BTreeMap<PathBuf, FileData>> {
    let all =
        files.list_recursive(root_label).await?.into_iter().filter(|(_, file)| !is_internal_file(&file.name));
    all.map(|(label, file)| Ok((relative(root_label, &label, &file.name)?, file))).collect()
}

fn write_label_file(dir: &Path, label: &str) -> anyhow::Result<()> {
    let written = fs::create_dir_all(dir)
        .and_then(|()| fs::write(dir.join(LABEL_FILE), json!({ "label": label }).to_string()));
    written.with_context(|| format!("cannot write to {}", dir.display()))
}
