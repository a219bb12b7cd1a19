//! Builds the container image as an OCI layout archive, with one layer per architecture and no base image.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::binary::Architecture;
use super::{PackageWorkspace, VERSION, copy};
use crate::command::{output, write_file};

/// The user and group ID of distroless images. The Helm chart uses the same one.
const USER: u32 = 65532;
const MEDIA: &str = "application/vnd.oci.image";

fn digest(file: &Path) -> anyhow::Result<String> {
    let line = output(Command::new("sha256sum").arg(file))?;
    Ok(format!("sha256:{}", line.split(' ').next().unwrap_or_default()))
}

/// Moves a file into the blob store, and returns its descriptor.
fn blob(workspace: &PackageWorkspace, kind: &str, file: &Path) -> anyhow::Result<Value> {
    let (digest, size, blobs) =
        (digest(file)?, file.metadata()?.len(), workspace.scratch.join("image/blobs"));
    fs::create_dir_all(blobs.join("sha256"))?;
    fs::rename(file, blobs.join(digest.replace(':', "/")))?;
    Ok(json!({"mediaType": format!("{MEDIA}.{kind}"), "digest": digest, "size": size}))
}

fn document(workspace: &PackageWorkspace, kind: &str, content: &Value) -> anyhow::Result<Value> {
    let file = workspace.scratch.join("document");
    write_file(&file, content.to_string())?;
    blob(workspace, &format!("{kind}.v1+json"), &file)
}

/// Builds the image of one architecture from the files of its archive, and returns its descriptor.
pub fn manifest(
    workspace: &PackageWorkspace,
    architecture: &Architecture,
    tree: &Path,
) -> anyhow::Result<Value> {
    let (files, layer) = (workspace.scratch.join(architecture.name), workspace.scratch.join("layer"));
    for dir in ["bin", "share/doc"] {
        copy(&tree.join(dir), &files.join("usr").join(dir))?;
    }
    fs::create_dir_all(files.join("var/lib"))?;
    output(workspace.tar(&files, 0).arg("-cf").arg(&layer).args(["usr", "var"]))?;
    fs::create_dir(files.join("var/lib/quorate"))?;
    output(workspace.tar(&files, USER).arg("-rf").arg(&layer).arg("var/lib/quorate"))?;
    let config = json!({
        "architecture": architecture.name,
        "os": "linux",
        "rootfs": {"type": "layers", "diff_ids": [digest(&layer)?]},
        "config": {
            "User": format!("{USER}:{USER}"),
            "Env": ["PATH=/usr/bin"],
            "Entrypoint": ["/usr/bin/quorate"],
            "Cmd": ["server", "--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://localhost:2379"],
            "WorkingDir": "/var/lib/quorate",
            "Volumes": {"/var/lib/quorate": {}},
            "ExposedPorts": {"2379/tcp": {}, "2380/tcp": {}},
            "Labels": {"org.opencontainers.image.title": "Quorate", "org.opencontainers.image.version": VERSION},
        },
    });
    output(Command::new("gzip").arg("-n").arg(&layer))?;
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": format!("{MEDIA}.manifest.v1+json"),
        "config": document(workspace, "config", &config)?,
        "layers": [blob(workspace, "layer.v1.tar+gzip", &layer.with_extension("gz"))?],
    });
    let mut descriptor = document(workspace, "manifest", &manifest)?;
    descriptor["platform"] = json!({"architecture": architecture.name, "os": "linux"});
    Ok(descriptor)
}

fn index(manifests: &[Value]) -> Value {
    json!({"schemaVersion": 2, "mediaType": format!("{MEDIA}.index.v1+json"), "manifests": manifests})
}

/// Combines the images of all architectures under one name.
pub fn archive(workspace: &PackageWorkspace, manifests: &[Value]) -> anyhow::Result<()> {
    let mut all = document(workspace, "index", &index(manifests))?;
    all["annotations"] = json!({
        "org.opencontainers.image.ref.name": VERSION,
        // The name under which a container engine loads the archive. Without it, Podman uses the version as
        // the name.
        "io.containerd.image.name": format!("localhost/quorate:{VERSION}"),
    });
    let layout = workspace.scratch.join("image");
    write_file(&layout.join("index.json"), index(&[all]).to_string())?;
    write_file(&layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    let file = workspace.packages.join(format!("quorate-{VERSION}-image.tar"));
    output(workspace.tar(&layout, 0).arg("-cf").arg(file).args(["oci-layout", "index.json", "blobs"]))
        .map(drop)
}
