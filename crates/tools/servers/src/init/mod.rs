//! `quorate init`: generates the certificates, the root password and the configuration files of a cluster.
//!
//! Invariants:
//!
//! - No existing file is changed. If one is in the way, nothing is written.
//! - Only the owner can read a file that holds a secret, and no secret is printed.

mod authority;
mod plan;

use std::fmt::Write as _;
use std::fs::{DirBuilder, OpenOptions};
use std::io::Write as _;
use std::net::IpAddr;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Parser;
use quorate_admin_wire::ErrorCode;
use quorate_colonies_wire::PrivateKey;
use quorate_command::command_line;
use quorate_command::connection::contexts::{ContextFile, SavedContext};
use quorate_command::output::JsonArgs;
use quorate_config::settings::Api;
use serde_json::json;

use self::plan::{ClusterPlan, PlannedMember};

const PLAN_FILE: &str = "cluster.toml";
const CONFIG_FILE: &str = "quorate.toml";
const CONTEXTS_FILE: &str = "contexts.toml";
const CA_FILE: &str = "ca.pem";
const CA_KEY_FILE: &str = "ca.key";
const PASSWORD_FILE: &str = "root.password";
const COLONIES_KEY_FILE: &str = "colonies-server.key";

/// Generate the certificates, the root password and the configuration files of a cluster.
///
/// Each member gets a directory. Copy it to the member's machine, and run 'quorate start --config
/// DIRECTORY/quorate.toml' there. No existing file is ever changed.
#[derive(Debug, Parser)]
#[command(name = "quorate-init", bin_name = "quorate init")]
#[command(after_help = "Examples:\n  quorate init db1 db2 db3\n  \
    quorate init --apis etcd3,eventstore,console 10.0.0.1 10.0.0.2 10.0.0.3\n  \
    quorate init localhost localhost localhost\n  quorate init --join db1 db2 db3 db4")]
pub struct InitArgs {
    /// The host name or IP address of each member. Members on the same host get ports that are 10 apart.
    #[arg(required = true, value_name = "[NAME=]HOST")]
    members: Vec<String>,
    /// Directory to write the files to.
    #[arg(long, value_name = "DIR", default_value = "quorate-cluster")]
    dir: PathBuf,
    /// The APIs to serve.
    #[arg(long, value_delimiter = ',', default_value = "etcd3,console", value_parser = Api::ALL.map(Api::name))]
    apis: Vec<String>,
    /// Data directory on each machine [default: 'data' next to the configuration file].
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// IP address to listen on [default: a member's IP address, or 0.0.0.0 if it has a host name].
    #[arg(long, value_name = "IP")]
    bind: Option<IpAddr>,
    /// Use seven consecutive ports from this one, instead of each API's usual port.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64_000))]
    port_base: Option<u16>,
    /// Extend an earlier run: list all members, and generate files for those without a directory. They join the
    /// running cluster after 'quorate member add' or 'quorate member replace'.
    #[arg(long, conflicts_with_all = ["apis", "data_dir", "bind", "port_base"])]
    join: bool,
    #[command(flatten)]
    output: JsonArgs,
}

/// A file to create.
struct NewFile {
    path: PathBuf,
    text: String,
    is_secret: bool,
}

impl NewFile {
    fn public(path: PathBuf, text: String) -> Self {
        Self { path, text, is_secret: false }
    }

    fn secret(path: PathBuf, text: String) -> Self {
        Self { path, text, is_secret: true }
    }
}

/// The plan and the secrets from which the files of members are made.
struct ClusterMaterial {
    plan: ClusterPlan,
    authority: authority::CertificateFiles,
    root_password: String,
}

/// Runs the command.
pub fn main(arguments: &[String]) -> ExitCode {
    command_line::parse_and_run("quorate init", arguments, |args: InitArgs| {
        run(&args).map(|()| ExitCode::SUCCESS)
    })
}

fn run(args: &InitArgs) -> anyhow::Result<()> {
    let invalid = |message: String| anyhow::Error::from(ErrorCode::InvalidArgument.error(message));
    let members = plan::parse_members(&args.members).map_err(|error| invalid(error.to_string()))?;
    if args.apis.iter().all(|api| api == Api::Console.name()) {
        return Err(invalid("--apis: at least one API besides the console is required".to_owned()));
    }
    let mut files = Vec::new();
    let material =
        if args.join { read_material(&args.dir)? } else { create_material(args, &members, &mut files)? };
    let is_new = |member: &&PlannedMember| !args.join || !args.dir.join(&member.name).exists();
    let new_members: Vec<&PlannedMember> = members.iter().filter(is_new).collect();
    if new_members.is_empty() {
        let message =
            format!("every member already has a directory in {}; nothing was written", args.dir.display());
        return Err(ErrorCode::AlreadyExists.error(message).into());
    }
    for member in &new_members {
        let (dir, plan) = (args.dir.join(&member.name), &material.plan);
        let issued = authority::issue(&plan.token, &material.authority.key, &member.host)?;
        files.extend([
            NewFile::public(dir.join(CONFIG_FILE), plan.config_text(member, &members, args.join)),
            NewFile::public(dir.join(CA_FILE), material.authority.certificate.clone()),
            NewFile::public(dir.join("member.pem"), issued.certificate),
            NewFile::secret(dir.join("member.key"), issued.key),
            NewFile::secret(dir.join(PASSWORD_FILE), material.root_password.clone()),
            NewFile::public(dir.join(CONTEXTS_FILE), contexts_text(plan, &members)?),
        ]);
    }
    write_all(&files)?;
    let paths: Vec<&Path> = files.iter().map(|file| file.path.as_path()).collect();
    let summary = json!({ "files": paths, "endpoints": material.plan.endpoints(&members) });
    args.output.print(&summary, || next_steps(args, &material.plan, &new_members))
}

fn create_material(
    args: &InitArgs,
    members: &[PlannedMember],
    files: &mut Vec<NewFile>,
) -> anyhow::Result<ClusterMaterial> {
    let mut plan = ClusterPlan {
        token: format!("{:016x}", quorate_tls::random() as u64),
        apis: args.apis.clone(),
        data_dir: args.data_dir.clone(),
        bind: args.bind,
        port_base: args.port_base,
        colonies_server_id: None,
    };
    if plan.apis.iter().any(|api| api == Api::Colonies.name()) {
        let key = PrivateKey::generate().context("cannot get random bytes from the operating system")?;
        plan.colonies_server_id = Some(hex::encode(key.identity()));
        files.push(NewFile::secret(args.dir.join(COLONIES_KEY_FILE), format!("{}\n", key.reveal())));
    }
    let authority = authority::create_authority(&plan.token)?;
    let root_password = format!("{:032x}\n", quorate_tls::random());
    let plan_text = format!("# 'quorate init --join' reads this file.\n{}", toml::to_string(&plan)?);
    files.extend([
        NewFile::public(args.dir.join(PLAN_FILE), plan_text),
        NewFile::public(args.dir.join(CA_FILE), authority.certificate.clone()),
        NewFile::secret(args.dir.join(CA_KEY_FILE), authority.key.clone()),
        NewFile::secret(args.dir.join(PASSWORD_FILE), root_password.clone()),
        NewFile::public(args.dir.join(CONTEXTS_FILE), contexts_text(&plan, members)?),
    ]);
    Ok(ClusterMaterial { plan, authority, root_password })
}

fn read_material(dir: &Path) -> anyhow::Result<ClusterMaterial> {
    let read = |name: &str| {
        let path = dir.join(name);
        std::fs::read_to_string(&path).with_context(|| {
            format!("--join needs the files of the first 'quorate init': cannot read {}", path.display())
        })
    };
    Ok(ClusterMaterial {
        plan: toml::from_str(&read(PLAN_FILE)?).with_context(|| format!("{PLAN_FILE} is invalid"))?,
        authority: authority::CertificateFiles { certificate: read(CA_FILE)?, key: read(CA_KEY_FILE)? },
        root_password: read(PASSWORD_FILE)?,
    })
}

/// Returns a file of saved contexts for the directory that also holds the CA's certificate and the password.
fn contexts_text(plan: &ClusterPlan, members: &[PlannedMember]) -> anyhow::Result<String> {
    let context = SavedContext {
        endpoints: Some(plan.endpoints(members)),
        cacert: Some(CA_FILE.into()),
        user: Some("root".to_owned()),
        password_file: Some(PASSWORD_FILE.into()),
        ..SavedContext::default()
    };
    let name = "cluster".to_owned();
    Ok(toml::to_string(&ContextFile { current: Some(name.clone()), contexts: [(name, context)].into() })?)
}

/// Creates all files, or none.
fn write_all(files: &[NewFile]) -> anyhow::Result<()> {
    let existing = files.iter().filter(|file| file.path.symlink_metadata().is_ok());
    let existing: Vec<String> = existing.map(|file| file.path.display().to_string()).collect();
    let advice = "choose another directory with --dir, or add members with --join";
    ensure!(
        existing.is_empty(),
        ErrorCode::AlreadyExists.error(format!(
            "nothing was written, because these files exist: {}; {advice}",
            existing.join(", ")
        ))
    );
    let mut created = Vec::new();
    let result = files.iter().try_for_each(|file| {
        let mut write = || {
            file.path
                .parent()
                .map_or(Ok(()), |dir| DirBuilder::new().recursive(true).mode(0o755).create(dir))?;
            let mode = if file.is_secret { 0o600 } else { 0o644 };
            let mut opened = OpenOptions::new().write(true).create_new(true).mode(mode).open(&file.path)?;
            created.push(&file.path);
            opened.write_all(file.text.as_bytes())?;
            opened.sync_all()
        };
        write().with_context(|| format!("cannot create {}", file.path.display()))
    });
    if result.is_err() {
        created.into_iter().for_each(|path| drop(std::fs::remove_file(path)));
    }
    result
}

fn next_steps(args: &InitArgs, plan: &ClusterPlan, members: &[&PlannedMember]) -> String {
    let dir = args.dir.display();
    let names: Vec<&str> = members.iter().map(|member| member.name.as_str()).collect();
    let mut text = format!("Wrote the files of {} to {dir}.\n\n", names.join(", "));
    if args.join {
        text.push_str(
            "Add one member at a time to the cluster, unless you have added or replaced it already:\n",
        );
        for member in members {
            let _ = writeln!(
                text,
                "  quorate member add {} --peer-urls https://{}",
                member.name,
                plan.peer_address(member)
            );
        }
        text.push('\n');
    }
    text.push_str("Copy each member's directory to its machine, and start the member there:\n");
    for PlannedMember { name, host, .. } in members {
        let path = args.dir.join(name).join(CONFIG_FILE);
        let _ = match host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback()) {
            true => writeln!(text, "  quorate start --config {}", path.display()),
            false => writeln!(
                text,
                "  scp -rp {dir}/{name} {host}: && ssh {host} quorate start --config {name}/{CONFIG_FILE}"
            ),
        };
    }
    let contexts = args.dir.join(CONTEXTS_FILE);
    let _ = write!(
        text,
        "\nAdminister the cluster as root:\n  export QUORATE_CONTEXTS_FILE={}\n  quorate status\n\n\
         Clients need {dir}/{CA_FILE}. The password of root is in {dir}/{PASSWORD_FILE}.\n",
        std::path::absolute(&contexts).unwrap_or(contexts).display()
    );
    if plan.colonies_server_id.is_some() {
        let _ = writeln!(
            text,
            "The key of the owner of Colonies (COLONIES_SERVER_PRVKEY) is in {dir}/{COLONIES_KEY_FILE}."
        );
    }
    let _ = write!(text, "Keep {dir}/{CA_KEY_FILE} safe: whoever has it can act as a member.");
    if !args.join && members.len().is_multiple_of(2) {
        text.push_str("\nNote: an even number of members tolerates no more failures than one member fewer.");
    }
    text
}
