//! Moves what is in files between this machine and the store.
//!
//! Invariants: servers hear of a file once the store has it; a local file is replaced only by a whole one with the right
//! checksum; no name that a server tells leads out of the folder.

use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use quorate_colonies_client::session::Session;
use quorate_colonies_wire::PrivateKey;
use quorate_colonies_wire::objects::{self, FileData, Reference};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::s3::Store;

/// What the names of files begin with that are not whole yet.
pub const PARTIAL: &str = ".cfs-partial";

/// The files of a colony, as one of its members sees them.
pub struct Files {
    pub session: Session,
    pub key: PrivateKey,
    pub colony: String,
}

impl Files {
    pub async fn ask<T: DeserializeOwned>(&self, kind: &str, mut message: Value) -> anyhow::Result<T> {
        message["colonyname"] = json!(self.colony);
        self.session.ask(kind, &self.key, message).await
    }

    /// The newest files of a label and of those below it, each with its label.
    pub async fn below(&self, top: &str) -> anyhow::Result<Vec<(String, FileData)>> {
        let message = json!({ "name": top.trim_end_matches('/'), "exact": true });
        let mut all = Vec::new();
        for label in self.ask::<Vec<objects::Label>>("getfilelabelsmsg", message).await? {
            let files: Vec<FileData> = self.ask("getfilesmsg", json!({ "label": label.name })).await?;
            all.extend(files.into_iter().map(|file| (label.name.clone(), file)));
        }
        Ok(all)
    }

    /// Adds a revision. An empty file has no object.
    pub async fn upload(&self, store: &Store, path: &Path, label: &str, name: &str) -> anyhow::Result<()> {
        let mut from = Hashing(File::open(path)?, Sha256::new());
        let (size, object) = (from.0.metadata()?.len(), hex::encode(PrivateKey::generate()?.identity()));
        if size > 0 {
            store.put(&object, &mut from, size).await?;
        }
        let file = objects::File {
            colonyname: self.colony.clone(),
            label: label.to_owned(),
            name: name.to_owned(),
            size: size.try_into()?,
            checksum: hex::encode(from.1.finalize()),
            checksumalg: "SHA256".to_owned(),
            reference: Reference { protocol: "s3".to_owned(), s3object: store.reference(object) },
            added: quorate_colonies_wire::ZERO_TIME.to_owned(),
            ..objects::File::default()
        };
        self.session.tell("addfilemsg", &self.key, json!({ "file": file })).await
    }

    /// Downloads the newest revision that `which` names, unless it is there. With `top`, labels below that become folders.
    pub async fn fetch(
        &self,
        store: &Store,
        which: Value,
        folder: &Path,
        top: Option<&str>,
    ) -> anyhow::Result<()> {
        let revisions: Vec<objects::File> = self.ask("getfilemsg", which).await?;
        let objects::File { label, name, size, checksum: sum, reference, .. } =
            revisions.into_iter().next().context("there is no such file")?;
        let path = relative(top.unwrap_or(&label), &label, &name)?;
        if checksum(&folder.join(&path)).is_ok_and(|local| local == sum) {
            return Ok(());
        }
        let file = FileData { name, checksum: sum, size, s3filename: reference.s3object.object };
        download(store, &file, folder, &path)
            .await
            .with_context(|| format!("cannot download {}", path.display()))
    }

    /// Removes the revisions that `which` names; with a store, their content too, where it lies in that bucket.
    pub async fn remove(&self, store: Option<&Store>, which: Value) -> anyhow::Result<()> {
        // The oldest first: if this breaks off, no old one has become the newest.
        for file in self.ask::<Vec<objects::File>>("getfilemsg", which).await?.into_iter().rev() {
            let at = file.reference.s3object;
            match store.filter(|store| store.reference(String::new()).bucket == at.bucket) {
                Some(store) => store.remove(&at.object).await?,
                None => tracing::warn!(
                    Bucket = at.bucket,
                    Object = at.object,
                    "Content stays: AWS_S3_... do not name its bucket"
                ),
            }
            self.ask::<Value>("removefilemsg", json!({ "fileid": file.fileid })).await?;
        }
        Ok(())
    }
}

/// Hashes what is read through it.
struct Hashing(File, Sha256);

impl Read for Hashing {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.read(buffer).inspect(|read| self.1.update(&buffer[..*read]))
    }
}

pub fn checksum(path: &Path) -> anyhow::Result<String> {
    let mut hash = Sha256::new();
    File::open(path)
        .and_then(|mut file| io::copy(&mut file, &mut hash))
        .with_context(|| format!("cannot read {}", path.display()))?;
    Ok(hex::encode(hash.finalize()))
}

/// Where a file lies within the folder of the label `top`.
pub fn relative(top: &str, label: &str, name: &str) -> anyhow::Result<PathBuf> {
    let below = label.strip_prefix(top.trim_end_matches('/')).unwrap_or(label);
    let steps = below.split('/').filter(|step| !step.is_empty()).chain([name]);
    let leads_away = |step: &str| matches!(step, "" | "." | "..") || step.contains('/');
    ensure!(
        !steps.clone().any(leads_away),
        "the file {name:?} of the label {label:?} has no place in a folder: remove it"
    );
    Ok(steps.collect())
}

pub async fn download(store: &Store, file: &FileData, folder: &Path, relative: &Path) -> anyhow::Result<()> {
    let is_link = |above: &Path| above != Path::new("") && folder.join(above).is_symlink();
    ensure!(!relative.ancestors().skip(1).any(is_link), "a link on its way leads out of the folder");
    let path = folder.join(relative);
    let parent = path.parent().unwrap_or(folder);
    fs::create_dir_all(parent)?;
    let permissions =
        fs::metadata(&path).map_or(Permissions::from_mode(0o666), |before| before.permissions());
    let mut partial =
        tempfile::Builder::new().prefix(PARTIAL).permissions(permissions).tempfile_in(parent)?;
    if file.size > 0 {
        store.get(&file.s3filename, &mut partial).await?;
    }
    // Other programs may have noted another kind of checksum, or none.
    let is_right = match checksum(partial.path())? {
        sum if sum.len() == file.checksum.len() => sum.eq_ignore_ascii_case(&file.checksum),
        _ => partial.as_file().metadata()?.len() == file.size.unsigned_abs(),
    };
    ensure!(is_right, "the store has other content than was uploaded");
    partial.as_file().sync_all()?;
    partial.persist(path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_name_leads_out_of_the_folder() {
        assert_eq!(relative("/a", "/a//b", "c").expect("within"), Path::new("b/c"));
        assert_eq!(relative("/", "/a", "c").expect("within"), Path::new("a/c"));
        for (label, name) in [("/a/..", "c"), ("/a", "../c"), ("/a", "/c"), ("/a", ".."), ("/a", "")] {
            assert!(relative("/a", label, name).is_err(), "{label} {name}");
        }
    }
}
