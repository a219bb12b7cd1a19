//! `fs sync` and `fs clean`: a folder beside a label, and the folders in it beside the labels below that.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use clap::Args;
use quorate_colonies_client::session::read_json;
use quorate_colonies_wire::objects::FileData;
use serde::Serialize;
use serde_json::json;
use tracing::info;

use super::content::{Files, PARTIAL, checksum, download, relative};
use super::s3::Store;

/// The file in which a folder remembers its label.
const MARK: &str = ".cfs";

#[derive(Debug, Args)]
pub struct Folder {
    /// The folder.
    #[arg(short, long, default_value = ".")]
    dir: PathBuf,
    /// Its label; if not given, the one that it was synchronised with last.
    #[arg(short, long)]
    label: Option<String>,
    /// Only show what would be done.
    #[arg(long)]
    dry: bool,
    /// Do not ask.
    #[arg(long)]
    yes: bool,
    /// Say nothing but errors.
    #[arg(long = "quite", visible_alias = "quiet", requires = "yes")]
    quiet: bool,
}

/// What is to be done with one file.
#[derive(Serialize)]
struct Step {
    action: &'static str,
    /// Within the folder.
    file: PathBuf,
    /// What is downloaded.
    #[serde(skip)]
    remote: Option<FileData>,
}

/// A label as it is kept: with a slash before it, and none after.
pub fn rooted(label: &str) -> String {
    format!("/{}", label.trim_matches('/'))
}

/// Asks whoever sits there.
pub fn confirm(question: &str) -> anyhow::Result<()> {
    eprint!("{question} (yes, no): ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    ensure!(
        matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"),
        "nothing was done; --yes does it without asking"
    );
    Ok(())
}

impl Folder {
    pub async fn sync(&self, files: &Files, keep_local: bool, shows_plan: bool) -> anyhow::Result<()> {
        let (top, mut local, mut plan) = (self.label()?, self.local()?, Vec::new());
        for (file, remote) in remote(files, &top).await? {
            match local.remove(&file) {
                true if checksum(&self.dir.join(&file))? == remote.checksum => {}
                true if keep_local => plan.push(Step { action: "replace remote", file, remote: None }),
                true => plan.push(Step { action: "replace local", file, remote: Some(remote) }),
                false => plan.push(Step { action: "download", file, remote: Some(remote) }),
            }
        }
        plan.extend(local.into_iter().map(|file| Step { action: "upload", file, remote: None }));
        if !self.agrees(files, &plan, shows_plan)? {
            return Ok(());
        }
        let store = Store::from_environment()?;
        if plan.iter().any(|step| step.remote.is_none()) {
            store.prepare().await?;
        }
        mark(&self.dir, &top)?;
        for Step { action, file, remote } in &plan {
            let (below, name) = (file.parent().unwrap_or(file), file.file_name().unwrap_or_default());
            let label = rooted(&format!("{top}/{}", below.display()));
            let moved = match remote {
                Some(remote) => download(&store, remote, &self.dir, file).await,
                None => files.upload(&store, &self.dir.join(file), &label, &name.to_string_lossy()).await,
            };
            moved.with_context(|| format!("cannot {action} {}", file.display()))?;
            mark(&self.dir.join(below), &label)?;
            if !self.quiet {
                info!("{action} {}", file.display());
            }
        }
        Ok(())
    }

    pub async fn clean(&self, files: &Files, shows_plan: bool) -> anyhow::Result<()> {
        let top = self.label()?;
        let remote = remote(files, &top).await?;
        ensure!(!remote.is_empty(), "the label {top} has no files: nothing of the folder would be left");
        let surplus = self.local()?.into_iter().filter(|file| !remote.contains_key(file));
        let plan: Vec<Step> = surplus.map(|file| Step { action: "remove", file, remote: None }).collect();
        if !self.agrees(files, &plan, shows_plan)? {
            return Ok(());
        }
        for Step { file, .. } in &plan {
            fs::remove_file(self.dir.join(file))
                .with_context(|| format!("cannot remove {}", file.display()))?;
            for above in file.ancestors().skip(1).filter(|above| *above != Path::new("")) {
                let above = self.dir.join(above);
                if fs::read_dir(&above)?.all(|entry| entry.is_ok_and(|entry| entry.file_name() == MARK)) {
                    fs::remove_dir_all(above)?;
                }
            }
            if !self.quiet {
                info!("remove {}", file.display());
            }
        }
        Ok(())
    }

    /// Whether the plan is to be carried out.
    fn agrees(&self, files: &Files, plan: &[Step], shows_plan: bool) -> anyhow::Result<bool> {
        if plan.is_empty() && !files.session.json {
            if !self.quiet {
                info!("Nothing to do");
            }
        } else if shows_plan || self.dry || !self.yes || files.session.json {
            files.session.rows(plan, &["ACTION", "FILE"], |step| {
                vec![step.action.to_owned(), step.file.display().to_string()]
            })?;
        }
        if !(self.dry || self.yes || plan.is_empty()) {
            confirm("Go on?")?;
        }
        Ok(!self.dry)
    }

    fn label(&self) -> anyhow::Result<String> {
        let marked = || Some(read_json(&self.dir.join(MARK)).ok()?["label"].as_str()?.to_owned());
        let label = self.label.clone().or_else(marked).filter(|label| !label.is_empty());
        Ok(rooted(&label.context("the folder was never synchronised: say its --label")?))
    }

    /// The files in the folder and below. Links to files count; links to folders are not followed.
    fn local(&self) -> anyhow::Result<BTreeSet<PathBuf>> {
        let (mut found, mut open) = (BTreeSet::new(), Vec::from_iter(self.dir.exists().then(PathBuf::new)));
        while let Some(below) = open.pop() {
            let folder = self.dir.join(&below);
            for entry in fs::read_dir(&folder).with_context(|| format!("cannot list {}", folder.display()))? {
                let entry = entry?;
                let name = entry
                    .file_name()
                    .into_string()
                    .ok()
                    .with_context(|| format!("{:?} is no UTF-8: rename it", entry.path()))?;
                if entry.file_type()?.is_dir() {
                    open.push(below.join(name));
                } else if entry.path().is_file() && !is_own(&name) {
                    found.insert(below.join(name));
                }
            }
        }
        Ok(found)
    }
}

fn is_own(name: &str) -> bool {
    name == MARK || name.starts_with(PARTIAL)
}

async fn remote(files: &Files, top: &str) -> anyhow::Result<BTreeMap<PathBuf, FileData>> {
    let all = files.below(top).await?.into_iter().filter(|(_, file)| !is_own(&file.name));
    all.map(|(label, file)| Ok((relative(top, &label, &file.name)?, file))).collect()
}

fn mark(folder: &Path, label: &str) -> anyhow::Result<()> {
    let marked = fs::create_dir_all(folder)
        .and_then(|()| fs::write(folder.join(MARK), json!({ "label": label }).to_string()));
    marked.with_context(|| format!("cannot write to {}", folder.display()))
}
