//! Starts servers with the kinds of configuration that public images, charts and installers use.
//!
//! The scripts are in `deployments/`. A line `== TITLE` begins a script, which runs in a new directory with a CA
//! in `ca/ca.pem` and the certificates `node.pem` and `admin.pem`, whose keys are in `NAME-key.pem`. `{0}` to
//! `{9}` stand for free ports and `{dir}` for the directory. An indented line continues the previous one.
//!
//! | line | effect |
//! |---|---|
//! | `file PATH` | Writes the following indented lines to a file. |
//! | `start [NAME=VALUE]... ARGUMENT...` | Starts `quorate` with these variables and arguments. |
//! | `stop` | Stops the process that was started last. |
//! | `log TEXT` | Waits until that process has logged the text. |
//! | `fails TEXT` | Requires that process to fail with the text. |
//! | `await STATUS CURL-ARGUMENT...` | Repeats a request until it has this status. |
//! | `expect STATUS CURL-ARGUMENT...` | Sends a request once. Status 0 means that there is no response. |
//! | `body TEXT` | Requires the text in the last response. |
//! | `listens PORT` | Requires an open port. |
//! | `silent PORT [http2]` | Connects, answers no ping, and waits until the server hangs up. |

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use quorate_interop::{Ca, Process, free_ports, wait_until};

use super::{binary, curl, scratch};

const PORTS: u16 = 10;
const TIMEOUT: Duration = Duration::from_secs(120);
/// The preface of an HTTP/2 connection, and an empty `SETTINGS` frame.
const HTTP2_GREETING: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";

/// The state of a running script.
struct Deployment {
    dir: PathBuf,
    processes: Vec<Process>,
    starts: usize,
    last_body: String,
}

impl Deployment {
    fn last_process(&mut self) -> anyhow::Result<&mut Process> {
        self.processes.last_mut().context("no process is running")
    }

    fn start(&mut self, words: &[&str]) -> anyhow::Result<()> {
        let variables: Vec<_> = words.iter().map_while(|word| word.split_once('=')).collect();
        let mut command = Command::new(binary());
        command.args(&words[variables.len()..]).env_clear().envs(variables).current_dir(&self.dir);
        self.starts += 1;
        self.processes.push(Process::start(&mut command, &self.dir.join(format!("output{}", self.starts)))?);
        Ok(())
    }

    fn has_status(&mut self, words: &[&str]) -> bool {
        let status;
        (status, self.last_body) = curl(&words[1..]);
        self.last_body.insert_str(0, &format!("{status} "));
        status.to_string() == words[0]
    }

    fn run_step(&mut self, step: &str) -> anyhow::Result<()> {
        let (verb, rest) = step.split_once(' ').unwrap_or((step, ""));
        let words: Vec<&str> = rest.split_whitespace().collect();
        match verb {
            "file" => {
                let (name, text) = rest.split_once('\n').unwrap_or((rest, ""));
                let path = self.dir.join(name);
                std::fs::create_dir_all(path.parent().unwrap_or(&self.dir))?;
                std::fs::write(path, text)?;
            }
            "start" => self.start(&words)?,
            "stop" => {
                self.last_process()?.signal("TERM")?;
                ensure!(self.last_process()?.wait(TIMEOUT)?.success(), "the process did not stop cleanly");
                self.processes.pop();
            }
            "log" => self.last_process()?.wait_for_output(rest)?,
            "fails" => {
                let process = self.last_process()?;
                ensure!(
                    !process.wait(TIMEOUT)?.success() && process.output().contains(rest),
                    "another outcome"
                );
                self.processes.pop();
            }
            "await" => wait_until("the status", || self.has_status(&words))?,
            "expect" => ensure!(self.has_status(&words), "another status"),
            "body" => ensure!(self.last_body.contains(rest), "another body"),
            "listens" => drop(TcpStream::connect(format!("127.0.0.1:{rest}"))?),
            "silent" => {
                let mut stream = TcpStream::connect(format!("127.0.0.1:{}", words[0]))?;
                stream.write_all(if words.get(1) == Some(&"http2") { HTTP2_GREETING } else { &[] })?;
                stream.set_read_timeout(Some(TIMEOUT))?;
                stream.read_to_end(&mut Vec::new())?;
            }
            _ => bail!("unknown step"),
        }
        Ok(())
    }
}

fn run_script(script: &str) {
    let (_guard, dir) = scratch();
    std::fs::create_dir(dir.join("ca")).expect("the directory can be created");
    let ca = Ca::new(&dir.join("ca"), "ca");
    let _ = (ca.sign(&dir, "node"), ca.sign(&dir, "admin"));
    let first_port = free_ports(PORTS);
    let mut script = script.replace("{dir}", &dir.display().to_string());
    for number in 0..PORTS {
        script = script.replace(&format!("{{{number}}}"), &(first_port + number).to_string());
    }
    let mut steps: Vec<String> = Vec::new();
    for line in script.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match line.strip_prefix("  ").zip(steps.last_mut()) {
            Some((continuation, step)) => step.extend(["\n", continuation]),
            None => steps.push(line.to_owned()),
        }
    }
    let mut deployment = Deployment { dir, processes: Vec::new(), starts: 0, last_body: String::new() };
    for step in &steps[1..] {
        if let Err(error) = deployment.run_step(step) {
            let logs: Vec<String> = deployment.processes.iter().map(Process::output).collect();
            panic!(
                "{}: {step}: {error:#}\nlast response: {}\n{}",
                steps[0],
                deployment.last_body,
                logs.join("\n")
            );
        }
    }
}

#[test]
fn etcd_deployments_work_as_their_users_expect() {
    include_str!("deployments/etcd.txt").split("\n== ").skip(1).for_each(run_script);
}

#[test]
fn eventstore_deployments_work_as_their_users_expect() {
    include_str!("deployments/eventstore.txt").split("\n== ").skip(1).for_each(run_script);
}
