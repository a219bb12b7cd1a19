//! The image, as an archive in OCI's layout: for each architecture one layer, on no base.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};

use super::binary::Architecture;
use super::{VERSION, Workshop, copy};
use crate::command::{output, write_file};

/// The user and group of images without a distribution; the chart has the same.
const USER: u32 = 65532;
const MEDIA: &str = "application/vnd.oci.image";

fn digest(file: &Path) -> anyhow::Result<String> {
    let line = output(Command::new("sha256sum").arg(file))?;
    Ok(format!("sha256:{}", line.split(' ').next().unwrap_or_default()))
}

/// Moves a file among the blobs, and returns its descriptor.
fn blob(shop: &Workshop, kind: &str, file: &Path) -> anyhow::Result<Value> {
    let (digest, size, blobs) = (digest(file)?, file.metadata()?.len(), shop.scratch.join("image/blobs"));
    fs::create_dir_all(blobs.join("sha256"))?;
    fs::rename(file, blobs.join(digest.replace(':', "/")))?;
    Ok(json!({"mediaType": format!("{MEDIA}.{kind}"), "digest": digest, "size": size}))
}

fn document(shop: &Workshop, kind: &str, content: &Value) -> anyhow::Result<Value> {
    let file = shop.scratch.join("document");
    write_file(&file, content.to_string())?;
    blob(shop, &format!("{kind}.v1+json"), &file)
}

/// Makes the image of one architecture from the files of its archive, and returns its descriptor.
pub fn manifest(shop: &Workshop, architecture: &Architecture, tree: &Path) -> anyhow::Result<Value> {
    let (files, layer) = (shop.scratch.join(architecture.name), shop.scratch.join("layer"));
    for folder in ["bin", "share/doc"] {
        copy(&tree.join(folder), &files.join("usr").join(folder))?;
    }
    fs::create_dir_all(files.join("var/lib"))?;
    output(shop.tar(&files, 0).arg("-cf").arg(&layer).args(["usr", "var"]))?;
    fs::create_dir(files.join("var/lib/quorate"))?;
    output(shop.tar(&files, USER).arg("-rf").arg(&layer).arg("var/lib/quorate"))?;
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
        "config": document(shop, "config", &config)?,
        "layers": [blob(shop, "layer.v1.tar+gzip", &layer.with_extension("gz"))?],
    });
    let mut descriptor = document(shop, "manifest", &manifest)?;
    descriptor["platform"] = json!({"architecture": architecture.name, "os": "linux"});
    Ok(descriptor)
}

fn index(manifests: &[Value]) -> Value {
    json!({"schemaVersion": 2, "mediaType": format!("{MEDIA}.index.v1+json"), "manifests": manifests})
}

/// Puts the images of all architectures under one name.
pub fn archive(shop: &Workshop, manifests: &[Value]) -> anyhow::Result<()> {
    let mut all = document(shop, "index", &index(manifests))?;
    all["annotations"] = json!({
        "org.opencontainers.image.ref.name": VERSION,
        // What an engine calls it that loads the archive; without it, Podman takes the version for the name.
        "io.containerd.image.name": format!("localhost/quorate:{VERSION}"),
    });
    let layout = shop.scratch.join("image");
    write_file(&layout.join("index.json"), index(&[all]).to_string())?;
    write_file(&layout.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    let file = shop.packages.join(format!("quorate-{VERSION}-image.tar"));
    output(shop.tar(&layout, 0).arg("-cf").arg(file).args(["oci-layout", "index.json", "blobs"])).map(drop)
}
