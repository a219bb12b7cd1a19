//! The process that runs a script, as the node sees it. Nothing that it says is trusted, and no wait for it is without end.

use std::collections::HashSet;
use std::os::unix::process::ExitStatusExt as _;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::Signal;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};

use super::source::Input;
use super::{Halt, Projections};

const ANSWER_BYTES_MAX: u64 = 64 << 20;
/// Each takes many times its bytes once it is read.
const ANSWER_VALUES_MAX: usize = 100_000;
/// Beyond the time that a script has, for one that gets no processor.
const PATIENCE: Duration = Duration::from_secs(60);
/// Streams or categories of one projection.
const SOURCES_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum SourceKind {
    All,
    Streams,
    Categories,
}

#[derive(Debug, Deserialize)]
pub(super) struct Source {
    pub kind: SourceKind,
    pub names: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Partitioning {
    None,
    Stream,
    Script,
}

/// What a script says of itself.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Shape {
    pub source: Source,
    pub partitioning: Partitioning,
    pub handlers: HashSet<String>,
    /// All partitions see the state of the one without a name.
    pub is_shared: bool,
    pub includes_links: bool,
    pub result_stream: Option<String>,
    /// The same for partitions, whose name is put for `{0}`.
    pub result_pattern: Option<String>,
}

/// An event that is to be written.
#[derive(Deserialize)]
pub(super) struct Output {
    /// `None`: it is a result.
    pub stream: Option<String>,
    pub partition: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub data: String,
    /// The data are no JSON.
    #[serde(rename = "isText")]
    pub is_text: bool,
    pub metadata: String,
}

#[derive(Deserialize)]
pub(super) struct Changed {
    pub partition: String,
    pub state: String,
    /// `None`: it is the state.
    pub result: Option<String>,
}

/// What the first `done` events of a batch have led to.
#[derive(Default, Deserialize)]
pub(super) struct Folded {
    pub done: usize,
    pub outputs: Vec<Output>,
    pub changed: Vec<Changed>,
    pub logged: Vec<String>,
}

/// A partition, and its state if it has one.
pub(super) type State = (String, Option<String>);

#[derive(Serialize)]
struct Batch<'a> {
    events: &'a [Input],
    states: &'a [State],
}

/// Dropped, the process is killed. After an error it is of no more use.
pub(super) struct Engine {
    child: Child,
    requests: ChildStdin,
    answers: BufReader<ChildStdout>,
    /// The time that the script has now, and the option that says so.
    limit: (Duration, &'static str),
}

impl Engine {
    pub async fn start(config: &Projections, query: &str) -> Result<(Self, Shape), Halt> {
        let mut command = Command::new(&config.engine);
        command.arg0("quorate").arg(Projections::ARGUMENT).env_clear().env("TZ", "UTC0");
        // In a group of its own it does not hear what a terminal tells the node.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).kill_on_drop(true);
        let mut child = command.spawn().map_err(|error| {
            Halt::Interrupted(format!("the engine {} does not start: {error}", config.engine.display()))
        })?;
        let (requests, answers) = child.stdin.take().zip(child.stdout.take()).expect("both are pipes");
        let limit = (config.compilation_time, "--projection-compilation-timeout");
        let mut engine = Self { child, requests, answers: BufReader::new(answers), limit };
        let request = json!({
            "query": query,
            "compilationTimeMs": config.compilation_time.as_secs_f64() * 1e3,
            "executionTimeMs": config.execution_time.as_secs_f64() * 1e3,
        });
        let shape: Shape = engine.ask("define", request).await?;
        engine.limit = (config.execution_time, "--projection-execution-timeout");
        if shape.source.kind != SourceKind::All && !(1..=SOURCES_MAX).contains(&shape.source.names.len()) {
            return Err(Halt::Fault(format!(
                "a projection reads from 1 to {SOURCES_MAX} streams or categories"
            )));
        }
        shape.source.names.iter().try_for_each(|name| crate::appending::check_name(name))?;
        Ok((engine, shape))
    }

    /// The partitions of the first events, of one at least; `None`: the event does not count.
    pub async fn partition(&mut self, events: &[Input]) -> Result<Vec<Option<String>>, Halt> {
        let names: Vec<_> = self.ask("partition", Batch { events, states: &[] }).await?;
        check_done(names.len(), events).map(|()| names)
    }

    /// Gives the script the first events, one at least.
    pub async fn fold(&mut self, events: &[Input], states: &[State]) -> Result<Folded, Halt> {
        let folded: Folded = self.ask("fold", Batch { events, states }).await?;
        check_done(folded.done, events).map(|()| folded)
    }

    async fn ask<T: DeserializeOwned>(&mut self, name: &str, request: impl Serialize) -> Result<T, Halt> {
        let mut request = serde_json::to_vec(&(name, request)).expect("its keys are texts");
        request.push(b'\n');
        let answer =
            tokio::time::timeout(PATIENCE.saturating_add(self.limit.0), self.exchange(request)).await;
        let answer = answer.map_err(|_| Halt::Interrupted("the engine does not answer".to_owned()))??;
        if commas(&answer) > ANSWER_VALUES_MAX {
            return Err(Halt::Fault("the script gave too many events or names at once".to_owned()));
        }
        match serde_json::from_slice::<Result<T, String>>(&answer) {
            Ok(answer) => answer.map_err(Halt::Fault),
            Err(error) => Err(Halt::Fault(format!("what the script gave can't be read: {error}"))),
        }
    }

    async fn exchange(&mut self, request: Vec<u8>) -> Result<Vec<u8>, Halt> {
        let mut answer = Vec::new();
        if self.requests.write_all(&request).await.is_ok() {
            // Where it fails, the line has no end.
            let _ = (&mut self.answers).take(ANSWER_BYTES_MAX).read_until(b'\n', &mut answer).await;
        }
        if answer.ends_with(b"\n") {
            return Ok(answer);
        }
        if answer.len() as u64 == ANSWER_BYTES_MAX {
            return Err(Halt::Fault(format!(
                "state and emitted events have more than {ANSWER_BYTES_MAX} bytes"
            )));
        }
        let status = self.child.wait().await.map_err(|error| Halt::Interrupted(error.to_string()))?;
        let (time, option) = self.limit;
        Err(match status.signal().and_then(Signal::from_named_raw) {
            Some(Signal::PROF) => {
                Halt::Fault(format!("the script took longer than {time:?}, which {option} allows"))
            }
            Some(Signal::VTALARM) => {
                Halt::Fault("the script does not let its batch come to an end".to_owned())
            }
            Some(Signal::KILL | Signal::TERM | Signal::INT | Signal::HUP) => {
                Halt::Interrupted(format!("the engine was ended from outside ({status})"))
            }
            _ => Halt::Fault(format!(
                "the script ended its engine ({status}), as it does when it is out of memory"
            )),
        })
    }
}

/// Those of a text in JSON that are not within its strings.
fn commas(json: &[u8]) -> usize {
    let (mut count, mut is_within, mut is_escaped) = (0, false, false);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => is_within = !is_within,
            b',' if !is_within => count += 1,
            _ => {}
        }
    }
    count
}

fn check_done(done: usize, events: &[Input]) -> Result<(), Halt> {
    if (1..=events.len()).contains(&done) { Ok(()) } else { Err(tampered()) }
}

/// For an answer that the engine does not give by itself.
pub(super) fn tampered() -> Halt {
    Halt::Fault("the script has changed built-in objects that its engine needs".to_owned())
}
