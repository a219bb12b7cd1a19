//! Builds the container images as OCI layout archives, with one layer per architecture and no base image.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::{Value, json};

use super::binary::Architecture;
use super::{PackageWorkspace, VERSION, copy};
use crate::command::{output, write_file};

const MEDIA: &str = "application/vnd.oci.image";
const SECOND_NANOS: u64 = 1_000_000_000;

/// What distinguishes one container image from the other. Both have the same binary.
pub struct Image {
    /// The end of the image's name and of its file name.
    suffix: &'static str,
    /// The user and group ID under which it runs.
    user: u32,
    /// The directories that this user owns.
    writable_dirs: &'static [&'static str],
    /// The other names of the binary.
    links: &'static [&'static str],
    /// Returns the entry point, variables, volumes and ports.
    config: fn() -> Value,
}

pub const IMAGES: [Image; 2] = [
    // The user is that of distroless images. The Helm chart uses the same one.
    Image {
        suffix: "",
        user: 65532,
        writable_dirs: &["var/lib/quorate"],
        links: &[],
        config: quorate_config,
    },
    // The user and the paths are those of the official images of KurrentDB and Event Store.
    Image {
        suffix: "-eventstore",
        user: 1001,
        writable_dirs: &[
            "var/lib/kurrentdb",
            "var/lib/eventstore",
            "var/log/kurrentdb",
            "var/log/eventstore",
        ],
        links: &[
            "opt/kurrentdb/KurrentDB",
            "opt/eventstore/EventStore.ClusterNode",
            "usr/bin/kurrentd",
            "usr/bin/eventstored",
        ],
        config: eventstore_config,
    },
];

fn quorate_config() -> Value {
    json!({
        "Env": ["PATH=/usr/bin"],
        "Entrypoint": ["/usr/bin/quorate"],
        "Cmd": ["server", "--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://localhost:2379"],
        "WorkingDir": "/var/lib/quorate",
        "Volumes": {"/var/lib/quorate": {}},
        "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}},
    })
}

fn eventstore_config() -> Value {
    json!({
        "Env": ["PATH=/usr/bin", "QUORATE_CONTAINER=true"],
        "Entrypoint": ["/opt/kurrentdb/KurrentDB"],
        "WorkingDir": "/opt/kurrentdb",
        "Volumes": {"/var/lib/kurrentdb": {}, "/var/log/kurrentdb": {}},
        "ExposedPorts": {"1112/tcp": {}, "1113/tcp": {}, "2113/tcp": {}},
        // This field is an extension of Docker's.
        "Healthcheck": {
            "Test": ["CMD", "/usr/bin/kurrentd", "--health-check"],
            "Interval": 5 * SECOND_NANOS,
            "Timeout": 5 * SECOND_NANOS,
            "Retries": 24,
        },
    })
}

fn digest(file: &Path) -> anyhow::Result<String> {
    let line = output(Command::new("sha256sum").arg(file))?;
    Ok(format!("sha256:{}", line.split(' ').next().unwrap_or_default()))
}

fn index(manifests: &[Value]) -> Value {
    json!({"schemaVersion": 2, "mediaType": format!("{MEDIA}.index.v1+json"), "manifests": manifests})
}

impl Image {
    fn layout_dir(&self, workspace: &PackageWorkspace) -> PathBuf {
        workspace.scratch.join(format!("image{}", self.suffix))
    }

    /// Moves a file into the blob store, and returns its descriptor.
    fn blob(&self, workspace: &PackageWorkspace, kind: &str, file: &Path) -> anyhow::Result<Value> {
        let (digest, size, blobs) =
            (digest(file)?, file.metadata()?.len(), self.layout_dir(workspace).join("blobs"));
        fs::create_dir_all(blobs.join("sha256"))?;
        fs::rename(file, blobs.join(digest.replace(':', "/")))?;
        Ok(json!({"mediaType": format!("{MEDIA}.{kind}"), "digest": digest, "size": size}))
    }

    fn document(&self, workspace: &PackageWorkspace, kind: &str, content: &Value) -> anyhow::Result<Value> {
        let file = workspace.scratch.join("document");
        write_file(&file, content.to_string())?;
        self.blob(workspace, &format!("{kind}.v1+json"), &file)
    }

    /// Writes the image's files to the tar file `layer`. `tree` has the files of the architecture's archive.
    fn write_layer(&self, workspace: &PackageWorkspace, tree: &Path, layer: &Path) -> anyhow::Result<()> {
        let files = workspace.scratch.join("layer-files");
        for dir in ["bin", "share/doc"] {
            copy(&tree.join(dir), &files.join("usr").join(dir))?;
        }
        for path in self.links.iter().chain(self.writable_dirs) {
            fs::create_dir_all(files.join(path).parent().unwrap_or(&files))?;
        }
        for link in self.links {
            symlink("/usr/bin/quorate", files.join(link))?;
        }
        let top_dirs = ["opt", "usr", "var"].into_iter().filter(|dir| files.join(dir).exists());
        output(workspace.tar(&files, 0).arg("-cf").arg(layer).args(top_dirs))?;
        for dir in self.writable_dirs {
            fs::create_dir(files.join(dir))?;
        }
        output(workspace.tar(&files, self.user).arg("-rf").arg(layer).args(self.writable_dirs))?;
        Ok(fs::remove_dir_all(files)?)
    }

    /// Builds the image of one architecture from the files of its archive, and returns its descriptor.
    pub fn manifest(
        &self,
        workspace: &PackageWorkspace,
        architecture: &Architecture,
        tree: &Path,
    ) -> anyhow::Result<Value> {
        let layer = workspace.scratch.join("layer");
        self.write_layer(workspace, tree, &layer)?;
        let mut process = (self.config)();
        process["User"] = format!("{0}:{0}", self.user).into();
        process["Labels"] =
            json!({"org.opencontainers.image.title": "Quorate", "org.opencontainers.image.version": VERSION});
        let config = json!({
            "architecture": architecture.name,
            "os": "linux",
            "rootfs": {"type": "layers", "diff_ids": [digest(&layer)?]},
            "config": process,
        });
        output(Command::new("gzip").arg("-n").arg(&layer))?;
        let manifest = json!({
            "schemaVersion": 2,
            "mediaType": format!("{MEDIA}.manifest.v1+json"),
            "config": self.document(workspace, "config", &config)?,
            "layers": [self.blob(workspace, "layer.v1.tar+gzip", &layer.with_extension("gz"))?],
        });
        let mut descriptor = self.document(workspace, "manifest", &manifest)?;
        descriptor["platform"] = json!({"architecture": architecture.name, "os": "linux"});
        Ok(descriptor)
    }

    /// Combines the images of all architectures under one name.
    pub fn archive(&self, workspace: &PackageWorkspace, manifests: &[Value]) -> anyhow::Result<()> {
        let mut all = self.document(workspace, "index", &index(manifests))?;
        all["annotations"] = json!({
            "org.opencontainers.image.ref.name": VERSION,
            // The name under which a container engine loads the archive. Without it, Podman uses the version
            // as the name.
            "io.containerd.image.name": format!("localhost/quorate{}:{VERSION}", self.suffix),
        });
        let layout = self.layout_dir(workspace);
        write_file(&layout.join("index.json"), index(&[all]).to_string())?;
        write_file(&layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
        let file = workspace.packages.join(format!("quorate-{VERSION}-image{}.tar", self.suffix));
        output(workspace.tar(&layout, 0).arg("-cf").arg(file).args(["oci-layout", "index.json", "blobs"]))
            .map(drop)
    }
}
