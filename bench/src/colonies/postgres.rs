//! The PostgreSQL server that the original Colonies server needs, with default settings. It is killed when
//! dropped.

use std::path::Path;
use std::process::{Child, Command};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use crate::cluster::free_addresses;
use crate::usage;

/// Options for `unshare`. PostgreSQL refuses to run as root, and all its processes must be killed together.
const UNSHARE_OPTIONS: [&str; 5] = ["--user", "--map-user=1000", "--map-group=1000", "--pid", "--kill-child"];
const START_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Postgres {
    pub port: String,
    child: Child,
}

impl Postgres {
    pub fn start(bin_dir: &Path, dir: &Path) -> anyhow::Result<Self> {
        let program = |name| {
            let mut command = Command::new("unshare");
            command.args(UNSHARE_OPTIONS).arg(bin_dir.join(name)).arg("-D").arg(dir);
            command
        };
        run_checked(program("initdb").args(["-U", "postgres", "-A", "trust", "-E", "UTF8"]))?;
        let port = free_addresses(1)?[0].rsplit(':').next().unwrap_or_default().to_owned();
        let log = std::fs::File::create(dir.join("log"))?;
        let options = ["-p", &port, "-k", "", "-c", "dynamic_shared_memory_type=mmap"];
        let postgres = Self { child: program("postgres").args(options).stderr(log).spawn()?, port };
        let started = Instant::now();
        while run_checked(Command::new(bin_dir.join("pg_isready")).args([
            "-h",
            "localhost",
            "-p",
            &postgres.port,
        ]))
        .is_err()
        {
            ensure!(
                started.elapsed() < START_TIMEOUT,
                "PostgreSQL did not start; its log is in {}",
                dir.display()
            );
            std::thread::sleep(Duration::from_millis(50));
        }
        Ok(postgres)
    }

    pub fn cpu_time(&self) -> anyhow::Result<Duration> {
        usage::process_tree_cpu_time(self.child.id())
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        drop(self.child.kill().and_then(|()| self.child.wait()));
    }
}

pub fn run_checked(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("cannot start {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
