//! The node's handle to the process that runs a script. Its output is never trusted, and every wait for it
//! has a timeout.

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

use super::source::ScriptInput;
use super::{ProjectionHalt, ProjectionsConfig};

const RESPONSE_BYTES_MAX: u64 = 64 << 20;
/// The maximum number of JSON values in a response. Once parsed, a value takes many times its encoded size.
const RESPONSE_VALUES_MAX: usize = 100_000;
/// The wall-clock time allowed in addition to the script's CPU time limit, in case the process is starved of
/// CPU.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum number of streams or categories that one projection reads.
const SOURCES_MAX: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum SourceKind {
    All,
    Streams,
    Categories,
}

#[derive(Debug, Deserialize)]
pub(super) struct ScriptSource {
    pub kind: SourceKind,
    pub names: Vec<String>,
}

/// How a projection splits its state: not at all, by stream, or by a function of the script.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) enum Partitioning {
    None,
    Stream,
    Script,
}

/// The sources, handlers and options that a script declares.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct ScriptManifest {
    pub source: ScriptSource,
    pub partitioning: Partitioning,
    pub handlers: HashSet<String>,
    /// True if all partitions can see the state of the unnamed partition.
    pub is_shared: bool,
    pub includes_links: bool,
    pub result_stream: Option<String>,
    /// The pattern for the result streams of partitions, in which `{0}` stands for the partition name.
    pub result_pattern: Option<String>,
}

/// An event that the script wants written.
#[derive(Deserialize)]
pub(super) struct ScriptOutput {
    /// The target stream, or `None` if the event is a result.
    pub stream: Option<String>,
    pub partition: String,
    #[serde(rename = "type")]
    pub kind: String,
    pub data: String,
    /// True if the data is not JSON.
    #[serde(rename = "isText")]
    pub is_text: bool,
    pub metadata: String,
}

/// The new state of a partition that a batch changed.
#[derive(Deserialize)]
pub(super) struct ChangedState {
    pub partition: String,
    pub state: String,
    /// The result, or `None` if it equals the state.
    pub result: Option<String>,
}

/// The output of processing the first `done` events of a batch.
#[derive(Default, Deserialize)]
pub(super) struct FoldResult {
    pub done: usize,
    pub outputs: Vec<ScriptOutput>,
    pub changed: Vec<ChangedState>,
    pub logged: Vec<String>,
}

/// A partition name and its state, if it has one.
pub(super) type PartitionState = (String, Option<String>);

#[derive(Serialize)]
struct BatchRequest<'a> {
    events: &'a [ScriptInput],
    states: &'a [PartitionState],
}

/// A running engine process. Dropping it kills the process. It must not be used after an error.
pub(super) struct ScriptEngine {
    child: Child,
    requests: ChildStdin,
    responses: BufReader<ChildStdout>,
    /// The time limit that currently applies to the script, and the flag that sets it.
    limit: (Duration, &'static str),
}

impl ScriptEngine {
    pub async fn start(
        config: &ProjectionsConfig,
        query: &str,
    ) -> Result<(Self, ScriptManifest), ProjectionHalt> {
        let mut command = Command::new(&config.engine);
        command.arg0("quorate").arg(ProjectionsConfig::ARGUMENT).env_clear().env("TZ", "UTC0");
        // Use a separate process group, so that terminal signals for the node do not reach the engine.
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).kill_on_drop(true);
        let mut child = command.spawn().map_err(|error| {
            ProjectionHalt::Interrupted(format!(
                "cannot start the projection engine {}: {error}",
                config.engine.display()
            ))
        })?;
        let (requests, responses) =
            child.stdin.take().zip(child.stdout.take()).expect("stdin and stdout are piped");
        let limit = (config.compilation_time, "--projection-compilation-timeout");
        let mut engine = Self { child, requests, responses: BufReader::new(responses), limit };
        let request = json!({
            "query": query,
            "compilationTimeMs": config.compilation_time.as_secs_f64() * 1e3,
            "executionTimeMs": config.execution_time.as_secs_f64() * 1e3,
        });
        let manifest: ScriptManifest = engine.call("define", request).await?;
        engine.limit = (config.execution_time, "--projection-execution-timeout");
        if manifest.source.kind != SourceKind::All
            && !(1..=SOURCES_MAX).contains(&manifest.source.names.len())
        {
            return Err(ProjectionHalt::Fault(format!(
                "a projection must read between 1 and {SOURCES_MAX} streams or categories"
            )));
        }
        manifest.source.names.iter().try_for_each(|name| crate::appending::check_name(name))?;
        Ok((engine, manifest))
    }

    /// Returns the partitions of a non-empty prefix of `events`. `None` means that the event is ignored.
    pub async fn partition(&mut self, events: &[ScriptInput]) -> Result<Vec<Option<String>>, ProjectionHalt> {
        let names: Vec<_> = self.call("partition", BatchRequest { events, states: &[] }).await?;
        check_processed_count(names.len(), events).map(|()| names)
    }

    /// Runs the script on a non-empty prefix of `events`.
    pub async fn fold(
        &mut self,
        events: &[ScriptInput],
        states: &[PartitionState],
    ) -> Result<FoldResult, ProjectionHalt> {
        let folded: FoldResult = self.call("fold", BatchRequest { events, states }).await?;
        check_processed_count(folded.done, events).map(|()| folded)
    }

    async fn call<T: DeserializeOwned>(
        &mut self,
        name: &str,
        request: impl Serialize,
    ) -> Result<T, ProjectionHalt> {
        let mut request = serde_json::to_vec(&(name, request)).expect("all map keys are strings");
        request.push(b'\n');
        let response =
            tokio::time::timeout(RESPONSE_TIMEOUT.saturating_add(self.limit.0), self.exchange(request)).await;
        let response = response.map_err(|_| {
            ProjectionHalt::Interrupted("the projection engine did not respond in time".to_owned())
        })??;
        if count_commas(&response) > RESPONSE_VALUES_MAX {
            return Err(ProjectionHalt::Fault(
                "the script returned too many events or names at once".to_owned(),
            ));
        }
        match serde_json::from_slice::<Result<T, String>>(&response) {
            Ok(response) => response.map_err(ProjectionHalt::Fault),
            Err(error) => Err(ProjectionHalt::Fault(format!("cannot parse the script's output: {error}"))),
        }
    }

    async fn exchange(&mut self, request: Vec<u8>) -> Result<Vec<u8>, ProjectionHalt> {
        let mut response = Vec::new();
        if self.requests.write_all(&request).await.is_ok() {
            // A read error shows up below as a missing newline.
            let _ = (&mut self.responses).take(RESPONSE_BYTES_MAX).read_until(b'\n', &mut response).await;
        }
        if response.ends_with(b"\n") {
            return Ok(response);
        }
        if response.len() as u64 == RESPONSE_BYTES_MAX {
            return Err(ProjectionHalt::Fault(format!(
                "the state and emitted events exceed {RESPONSE_BYTES_MAX} bytes"
            )));
        }
        let status =
            self.child.wait().await.map_err(|error| ProjectionHalt::Interrupted(error.to_string()))?;
        let (time, flag) = self.limit;
        Err(match status.signal().and_then(Signal::from_named_raw) {
            Some(Signal::PROF) => ProjectionHalt::Fault(format!(
                "the script took longer than {time:?}, the limit set by {flag}"
            )),
            Some(Signal::VTALARM) => {
                ProjectionHalt::Fault("the script prevented its batch from finishing".to_owned())
            }
            Some(Signal::KILL | Signal::TERM | Signal::INT | Signal::HUP) => {
                ProjectionHalt::Interrupted(format!("the projection engine was killed externally ({status})"))
            }
            _ => ProjectionHalt::Fault(format!(
                "the projection engine exited ({status}); the script may have run out of memory"
            )),
        })
    }
}

/// Counts the commas outside of strings in a JSON text.
fn count_commas(json: &[u8]) -> usize {
    let (mut count, mut in_string, mut is_escaped) = (0, false, false);
    for byte in json {
        match byte {
            _ if is_escaped => is_escaped = false,
            b'\\' => is_escaped = true,
            b'"' => in_string = !in_string,
            b',' if !in_string => count += 1,
            _ => {}
        }
    }
    count
}

fn check_processed_count(processed: usize, events: &[ScriptInput]) -> Result<(), ProjectionHalt> {
    if (1..=events.len()).contains(&processed) { Ok(()) } else { Err(tampering_fault()) }
}

/// Returns the fault for a response that an unmodified engine would never send.
pub(super) fn tampering_fault() -> ProjectionHalt {
    ProjectionHalt::Fault(
        "the script modified built-in objects that the projection engine depends on".to_owned(),
    )
}
