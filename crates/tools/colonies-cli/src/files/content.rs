//! Transfers file content between the local host and the object store.
//!
//! Invariants:
//!
//! - A file is registered with the servers only after the store has its content.
//! - A local file is replaced only by a complete download with the correct checksum.
//! - No file name from a server can escape the target directory.

use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use quorate_colonies_client::session::ClientSession;
use quorate_colonies_wire::PrivateKey;
use quorate_colonies_wire::objects::{self, FileData, Reference};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::s3::S3Store;

/// The file name prefix of incomplete downloads.
pub const PARTIAL_PREFIX: &str = ".cfs-partial";

/// A client for the files of a colony, authenticated as one of its members.
pub struct FileClient {
    pub session: ClientSession,
    pub key: PrivateKey,
    pub colony: String,
}

impl FileClient {
    pub async fn request<T: DeserializeOwned>(&self, kind: &str, mut message: Value) -> anyhow::Result<T> {
        message["colonyname"] = json!(self.colony);
        self.session.request(kind, &self.key, message).await
    }

    /// Returns the latest revision of each file under `root_label` and its sub-labels, together with its
    /// label.
    pub async fn list_recursive(&self, root_label: &str) -> anyhow::Result<Vec<(String, FileData)>> {
        let message = json!({ "name": root_label.trim_end_matches('/'), "exact": true });
        let mut all = Vec::new();
        for label in self.request::<Vec<objects::Label>>("getfilelabelsmsg", message).await? {
            let files: Vec<FileData> = self.request("getfilesmsg", json!({ "label": label.name })).await?;
            all.extend(files.into_iter().map(|file| (label.name.clone(), file)));
        }
        Ok(all)
    }

    /// Uploads a new revision. An empty file has no object in the store.
    pub async fn upload(&self, store: &S3Store, path: &Path, label: &str, name: &str) -> anyhow::Result<()> {
        let mut from = HashingReader(File::open(path)?, Sha256::new());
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
        self.session.send("addfilemsg", &self.key, json!({ "file": file })).await
    }

    /// Downloads the latest revision that matches `selector`, unless an identical local file exists. If
    /// `root_label` is set, its sub-labels become subdirectories.
    pub async fn fetch(
        &self,
        store: &S3Store,
        selector: Value,
        dir: &Path,
        root_label: Option<&str>,
    ) -> anyhow::Result<()> {
        let revisions: Vec<objects::File> = self.request("getfilemsg", selector).await?;
        let objects::File { label, name, size, checksum: sum, reference, .. } =
            revisions.into_iter().next().context("the file does not exist")?;
        let path = relative(root_label.unwrap_or(&label), &label, &name)?;
        if checksum(&dir.join(&path)).is_ok_and(|local| local == sum) {
            return Ok(());
        }
        let file = FileData { name, checksum: sum, size, s3filename: reference.s3object.object };
        download(store, &file, dir, &path)
            .await
            .with_context(|| format!("cannot download {}", path.display()))
    }

    /// Removes the revisions that match `selector`. If `store` is set, also removes content that is stored in
    /// its bucket.
    pub async fn remove(&self, store: Option<&S3Store>, selector: Value) -> anyhow::Result<()> {
        // Remove the oldest first, so that an interruption cannot make an old revision the latest.
        for file in self.request::<Vec<objects::File>>("getfilemsg", selector).await?.into_iter().rev() {
            let location = file.reference.s3object;
            match store.filter(|store| store.reference(String::new()).bucket == location.bucket) {
                Some(store) => store.remove(&location.object).await?,
                None => tracing::warn!(
                    Bucket = location.bucket,
                    Object = location.object,
                    "Content was not removed: the AWS_S3_... variables do not name its bucket"
                ),
            }
            self.request::<Value>("removefilemsg", json!({ "fileid": file.fileid })).await?;
        }
        Ok(())
    }
}

/// A file reader that hashes the bytes it reads.
struct HashingReader(File, Sha256);

impl Read for HashingReader {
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

/// Returns the path of a file relative to the directory that corresponds to `root_label`.
pub fn relative(root_label: &str, label: &str, name: &str) -> anyhow::Result<PathBuf> {
    let sub_label = label.strip_prefix(root_label.trim_end_matches('/')).unwrap_or(label);
    let components = sub_label.split('/').filter(|component| !component.is_empty()).chain([name]);
    let escapes = |component: &str| matches!(component, "" | "." | "..") || component.contains('/');
    ensure!(
        !components.clone().any(escapes),
        "file {name:?} under label {label:?} does not map to a path inside the directory; remove it"
    );
    Ok(components.collect())
}

pub async fn download(store: &S3Store, file: &FileData, dir: &Path, relative: &Path) -> anyhow::Result<()> {
    let is_link = |ancestor: &Path| ancestor != Path::new("") && dir.join(ancestor).is_symlink();
    ensure!(
        !relative.ancestors().skip(1).any(is_link),
        "the path contains a symbolic link, which could lead outside the directory"
    );
    let path = dir.join(relative);
    let parent = path.parent().unwrap_or(dir);
    fs::create_dir_all(parent)?;
    let permissions =
        fs::metadata(&path).map_or(Permissions::from_mode(0o666), |existing| existing.permissions());
    let mut partial =
        tempfile::Builder::new().prefix(PARTIAL_PREFIX).permissions(permissions).tempfile_in(parent)?;
    if file.size > 0 {
        store.get(&file.s3filename, &mut partial).await?;
    }
    // Other clients may have recorded a different kind of checksum, or none. In that case only the size is
    // compared.
    let is_intact = match checksum(partial.path())? {
        sum if sum.len() == file.checksum.len() => sum.eq_ignore_ascii_case(&file.checksum),
        _ => partial.as_file().metadata()?.len() == file.size.unsigned_abs(),
    };
    ensure!(is_intact, "the downloaded content does not match what was uploaded");
    partial.as_file().sync_all()?;
    partial.persist(path)?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_cannot_escape_the_directory() {
        assert_eq!(
            relative("/a", "/a//b", "c").expect("the path stays inside the directory"),
            Path::new("b/c")
        );
        assert_eq!(relative("/", "/a", "c").expect("the path stays inside the directory"), Path::new("a/c"));
        for (label, name) in [("/a/..", "c"), ("/a", "../c"), ("/a", "/c"), ("/a", ".."), ("/a", "")] {
            assert!(relative("/a", label, name).is_err(), "{label} {name}");
        }
    }
}
