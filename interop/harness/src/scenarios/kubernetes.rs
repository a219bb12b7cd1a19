//! Runs a Kubernetes control plane whose API server stores its state in three members. The members require
//! TLS and are killed in turn.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use quorate_interop::{Ca, Cluster, Process, free_port, wait_until};

use super::CLUSTER_SIZE;
use crate::tools::{Tools, output};

/// The number of objects that are created while one member is down.
const OBJECTS_PER_KILL: usize = 30;
const NAMESPACE: &str = "made-here";
const WIDGET_CRD: &str = r#"{
    "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
    "metadata": {"name": "widgets.example.com"},
    "spec": {
        "group": "example.com", "scope": "Namespaced", "names": {"kind": "Widget", "plural": "widgets"},
        "versions": [{"name": "v1", "served": true, "storage": true,
            "schema": {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": true}}}]
    }
}"#;
const WIDGET: &str =
    r#"{"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"name": "w"}, "spec": {"size": 1}}"#;

/// A Kubernetes control plane. Dropping it kills its processes.
struct Kubernetes {
    programs: PathBuf,
    dir: PathBuf,
    server: Process,
    controllers: Option<Process>,
}

impl Kubernetes {
    /// Starts the API server with a client certificate, as kubeadm does for an external etcd.
    fn start(programs: &Path, dir: &Path, ca: &Ca, members: &str) -> anyhow::Result<Self> {
        let path_of = |name: &str| dir.join(name).display().to_string();
        let (cert, key) = ca.sign(dir, "apiserver-etcd-client");
        let (accounts_cert, accounts) = ca.sign(dir, "service-accounts");
        let port = free_port().to_string();
        std::fs::write(dir.join("tokens.csv"), "secret,admin,1,system:masters\n")?;
        let config = format!(
            r#"{{"apiVersion": "v1", "kind": "Config", "current-context": "it",
                "clusters": [{{"name": "it",
                    "cluster": {{"server": "https://127.0.0.1:{port}", "insecure-skip-tls-verify": true}}}}],
                "users": [{{"name": "admin", "user": {{"token": "secret"}}}}],
                "contexts": [{{"name": "it", "context": {{"cluster": "it", "user": "admin"}}}}]}}"#
        );
        std::fs::write(dir.join("kubeconfig"), config)?;
        let mut command = Command::new(programs.join("kube-apiserver"));
        command.args(["--etcd-servers", members, "--etcd-cafile"]).arg(&ca.file);
        command.arg("--etcd-certfile").arg(cert).arg("--etcd-keyfile").arg(key);
        command.args(["--etcd-compaction-interval=5s", "--bind-address=127.0.0.1", "--secure-port", &port]);
        command.args(["--cert-dir", &path_of("certificates"), "--token-auth-file", &path_of("tokens.csv")]);
        command.arg("--service-account-key-file").arg(accounts_cert);
        command.arg("--service-account-signing-key-file").arg(&accounts);
        command
            .args(["--service-account-issuer=https://kubernetes.default.svc", "--authorization-mode=RBAC"]);
        command.arg("--service-cluster-ip-range=10.0.0.0/24");
        let mut kubernetes = Self {
            programs: programs.to_owned(),
            dir: dir.to_owned(),
            server: Process::start(&mut command, &dir.join("kube-apiserver.log"))?,
            controllers: None,
        };
        wait_until("the API server is ready", || {
            !kubernetes.server.is_running() || kubernetes.kubectl(&["get", "--raw", "/readyz"]).is_ok()
        })?;
        ensure!(kubernetes.server.is_running(), "the API server exited: {}", kubernetes.server.output());
        let mut command = kubernetes.program("kube-controller-manager");
        command.args(["--secure-port", &free_port().to_string(), "--cert-dir", &path_of("certificates")]);
        command.arg("--service-account-private-key-file").arg(accounts);
        // By default, the controller manager would create this directory under /usr.
        command.args(["--flex-volume-plugin-dir", &path_of("plugins")]);
        kubernetes.controllers = Some(Process::start(&mut command, &dir.join("controllers.log"))?);
        Ok(kubernetes)
    }

    fn program(&self, name: &str) -> Command {
        let mut command = Command::new(self.programs.join(name));
        command.env("HOME", &self.dir).arg("--kubeconfig").arg(self.dir.join("kubeconfig"));
        command
    }

    fn kubectl(&self, arguments: &[&str]) -> anyhow::Result<String> {
        output(self.program("kubectl").args(arguments))
    }

    fn apply(&self, object: &str) -> anyhow::Result<String> {
        let file = self.dir.join("object.json");
        std::fs::write(&file, object)?;
        output(self.program("kubectl").args(["apply", "--namespace", NAMESPACE, "--filename"]).arg(file))
    }

    fn count(&self, kind: &str) -> usize {
        // Use pagination, as controllers do for large lists.
        let names = self.kubectl(&["get", kind, "--namespace", NAMESPACE, "--output=name", "--chunk-size=7"]);
        names.map_or(0, |names| names.lines().count())
    }
}

/// Checks that controllers work, that objects can be created and watched while each member is killed, that
/// the history is compacted and that a namespace can be deleted.
pub fn run(tools: &Tools, scratch: &Path) -> anyhow::Result<()> {
    let programs = tools.kubernetes.as_deref().context("Kubernetes is not available")?;
    let ca = Ca::new(scratch, "ca");
    let mut cluster = Cluster::configure(&tools.binary, scratch, CLUSTER_SIZE, &[])?;
    cluster.secure(&ca, scratch);
    cluster.start_all()?;
    let kubernetes = Kubernetes::start(programs, scratch, &ca, &cluster.secured_endpoints())?;

    kubernetes.kubectl(&["create", "namespace", NAMESPACE])?;
    let first = kubernetes.kubectl(&[
        "get",
        "namespace",
        NAMESPACE,
        "--output=jsonpath={.metadata.resourceVersion}",
    ])?;
    let deployment =
        ["create", "deployment", "web", "--image=none", "--replicas=3", "--namespace", NAMESPACE];
    kubernetes.kubectl(&deployment)?;
    wait_until("the deployment's pods exist", || kubernetes.count("pods") == 3)?;
    kubernetes.apply(WIDGET_CRD)?;
    wait_until("the custom resource is accepted", || kubernetes.apply(WIDGET).is_ok())?;

    kubernetes.kubectl(&["create", "secret", "generic", "first", "--namespace", NAMESPACE])?;
    let mut watch = kubernetes.program("kubectl");
    watch.args(["get", "secrets", "--watch", "--output=name", "--namespace", NAMESPACE]);
    let mut watch = Process::start(&mut watch, &scratch.join("watch.log"))?;
    // The watch first lists the existing objects.
    watch.wait_for_output("secret/first")?;
    for killed in 0..CLUSTER_SIZE {
        cluster.members[killed].kill();
        for number in 0..OBJECTS_PER_KILL {
            let name = format!("s{killed}-{number}");
            kubernetes.kubectl(&["create", "secret", "generic", &name, "--namespace", NAMESPACE])?;
        }
        cluster.start_all()?;
    }
    let created = CLUSTER_SIZE * OBJECTS_PER_KILL;
    ensure!(
        kubernetes.count("secrets") == created + 1,
        "unexpected number of secrets: {}",
        kubernetes.count("secrets")
    );
    let watched_count = || watch.output().lines().filter(|line| line.starts_with("secret/s")).count();
    wait_until("the watch has reported all secrets", || watched_count() >= created)?;
    ensure!(watched_count() == created, "the watch reported {} secrets, expected {created}", watched_count());

    let old_version_url = format!("/api/v1/secrets?resourceVersion={first}&resourceVersionMatch=Exact");
    wait_until("the history is compacted", || {
        let result = kubernetes.kubectl(&["get", "--raw", &old_version_url]);
        result.is_err_and(|error| error.to_string().contains("too old"))
    })?;
    kubernetes.kubectl(&["delete", "namespace", NAMESPACE, "--timeout=120s"])?;
    drop(kubernetes);
    cluster.terminate()
}
