//! Logging: one line per event, as JSON or text, written to the configured outputs.
//!
//! This module installs nothing globally. A server's threads inherit the dispatcher of the thread that
//! started the server, so [`dispatch`] with `tracing::dispatcher::with_default` gives each server its own
//! log. A process can also install one dispatcher globally.

#![forbid(unsafe_code)]

mod journal;
mod log_file;

use std::fmt;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;

use serde_json::{Map, Value};
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, Event, Subscriber};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::registry::LookupSpan;

use crate::journal::Journal;
use crate::log_file::LogFile;
pub use crate::log_file::{LogRotation, RotationError};

/// The format of a log line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// One JSON object per line.
    Json,
    /// Human-readable text.
    Console,
    /// The format of the Colonies client and server: the level, followed by the seconds since the process
    /// started.
    Elapsed,
}

/// The log level, format and outputs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Settings {
    /// The most verbose level that is logged.
    pub level: LevelFilter,
    /// The format of each line.
    pub format: Format,
    /// The outputs. Each is `default`, `stderr`, `stdout`, `systemd/journal`, or the path of a file to append
    /// to.
    pub outputs: Vec<String>,
    /// The rotation policy, which applies to the output that is a file.
    pub rotation: Option<LogRotation>,
}

/// An error from opening a log output.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The file or socket at `path` cannot be opened.
    #[error("log-outputs: cannot open {path}: {source}")]
    Output { path: PathBuf, source: io::Error },
}

/// Opens the outputs and returns a dispatcher that writes to them. The caller must install it.
///
/// # Errors
/// Returns [`LogError::Output`] if a file or the journal socket cannot be opened. Check the path and its
/// permissions.
pub fn dispatch(settings: &Settings) -> Result<Dispatch, LogError> {
    let outputs = Outputs::open(&settings.outputs, settings.rotation)?;
    let layer = tracing_subscriber::fmt::layer()
        .event_format(LineFormatter::new(settings.format))
        .with_writer(outputs);
    let wants_journal = settings.outputs.iter().any(|name| name == journal::OUTPUT);
    let journal = wants_journal.then(|| Journal::open(settings.level)).transpose();
    let journal = journal.map_err(|source| LogError::Output { path: journal::SOCKET.into(), source })?;
    let formatter = LineFormatter { has_time_and_level: false, ..LineFormatter::new(settings.format) };
    let journal =
        journal.map(|writer| tracing_subscriber::fmt::layer().event_format(formatter).with_writer(writer));
    // Third-party libraries log only warnings and errors. Their details would not help an operator.
    let filter = Targets::new()
        .with_default(settings.level.min(LevelFilter::WARN))
        .with_target("quorate", settings.level);
    Ok(Dispatch::new(tracing_subscriber::registry().with(filter).with(layer).with(journal)))
}

/// The log outputs. Every line is written to all of them.
#[derive(Clone)]
struct Outputs(Arc<Mutex<Vec<Output>>>);

enum Output {
    Stderr,
    Stdout,
    File(LogFile),
}

impl Outputs {
    fn open(names: &[String], rotation: Option<LogRotation>) -> Result<Self, LogError> {
        let mut outputs = Vec::new();
        for name in names {
            outputs.push(match name.as_str() {
                "default" | "stderr" => Output::Stderr,
                "stdout" => Output::Stdout,
                journal::OUTPUT => continue,
                path => {
                    let file = LogFile::open(path.as_ref(), rotation);
                    Output::File(file.map_err(|source| LogError::Output { path: path.into(), source })?)
                }
            });
        }
        Ok(Self(Arc::new(Mutex::new(outputs))))
    }
}

impl Write for &Outputs {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        for output in self.0.lock().unwrap_or_else(PoisonError::into_inner).iter_mut() {
            // A failed write must not stop the member or keep the line from the other outputs.
            let _ = match output {
                Output::Stderr => io::stderr().write_all(line),
                Output::Stdout => io::stdout().write_all(line),
                Output::File(file) => file.write_line(line),
            };
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for Outputs {
    type Writer = &'a Self;

    fn make_writer(&'a self) -> Self::Writer {
        self
    }
}

struct LineFormatter {
    format: Format,
    start: Instant,
    /// Whether text lines begin with the time and level. The journal stores those in separate fields.
    has_time_and_level: bool,
}

impl LineFormatter {
    fn new(format: Format) -> Self {
        Self { format, start: Instant::now(), has_time_and_level: true }
    }
}

impl<S, N> FormatEvent<S, N> for LineFormatter
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(&self, _: &FmtContext<'_, S, N>, mut out: Writer<'_>, event: &Event<'_>) -> fmt::Result {
        let mut time = String::new();
        SystemTime.format_time(&mut Writer::new(&mut time))?;
        let mut fields = EventFields::default();
        event.record(&mut fields);
        let level = match fields.others.remove(FATAL_FIELD) {
            Some(_) => "fatal".to_owned(),
            None => event.metadata().level().as_str().to_ascii_lowercase(),
        };
        let target = event.metadata().target();
        match self.format {
            Format::Json => {
                let header =
                    [("level", level), ("ts", time), ("logger", target.to_owned()), ("msg", fields.message)];
                let mut line = Map::new();
                line.extend(header.map(|(name, value)| (name.to_owned(), Value::String(value))));
                line.extend(
                    fields.others.into_iter().filter(|(name, _)| !RESERVED_KEYS.contains(&name.as_str())),
                );
                writeln!(out, "{}", Value::Object(line))
            }
            Format::Console => {
                if self.has_time_and_level {
                    write!(out, "{time} {level:<5} ")?;
                }
                // The module name is useful only for debugging and for messages from other libraries.
                if *event.metadata().level() > LevelFilter::INFO || !target.starts_with("quorate") {
                    write!(out, "{target}: ")?;
                }
                write!(out, "{}", fields.message)?;
                for (name, value) in &fields.others {
                    write!(out, " {name}={value}")?;
                }
                writeln!(out)
            }
            Format::Elapsed => {
                let level = level.to_ascii_uppercase();
                write!(out, "{level:.4}[{:04}] ", self.start.elapsed().as_secs())?;
                if fields.others.is_empty() {
                    return writeln!(out, "{}", fields.message);
                }
                write!(out, "{:<44}", fields.message)?;
                for (name, value) in &fields.others {
                    match value {
                        Value::String(text) => write!(out, " {name}={text}")?,
                        other => write!(out, " {name}={other}")?,
                    }
                }
                writeln!(out)
            }
        }
    }
}

/// An event with this field is logged at etcd's level `fatal`, by which scripts recognize that the process is
/// about to exit.
const FATAL_FIELD: &str = "fatal";

/// The keys at the start of every JSON line. Event fields with these names are dropped.
const RESERVED_KEYS: [&str; 4] = ["level", "ts", "logger", "msg"];

#[derive(Default)]
struct EventFields {
    message: String,
    others: Map<String, Value>,
}

impl EventFields {
    fn record_value(&mut self, field: &Field, value: Value) {
        if field.name() == "message" {
            self.message = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        } else {
            self.others.insert(field.name().to_owned(), value);
        }
    }
}

impl Visit for EventFields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_value(field, Value::String(format!("{value:?}")));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.record_value(field, Value::String(value.to_owned()));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.record_value(field, Value::from(value));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.record_value(field, Value::from(value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.record_value(field, Value::from(value));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.record_value(field, Value::from(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log_one_event(format: Format) -> String {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let path = dir.path().join("log");
        let outputs = Outputs::open(&[path.display().to_string()], None).expect("the file can be opened");
        let layer =
            tracing_subscriber::fmt::layer().event_format(LineFormatter::new(format)).with_writer(outputs);
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            tracing::warn!(target: "quorate_test", size_bytes = 7_u64, path = %"/a\"b", msg = "not the message", "all is {}", "well");
        });
        std::fs::read_to_string(path).expect("the file is readable")
    }

    #[test]
    fn json_line_parses_and_reserved_keys_are_not_overwritten() {
        let line: Value =
            serde_json::from_str(&log_one_event(Format::Json)).expect("the line is one JSON object");
        assert_eq!(line["level"], "warn");
        assert_eq!(line["msg"], "all is well");
        assert_eq!(line["logger"], "quorate_test");
        assert_eq!(line["size_bytes"], 7);
        assert_eq!(line["path"], "/a\"b");
        assert!(line["ts"].as_str().is_some_and(|time| time.ends_with('Z')));
    }

    #[test]
    fn console_format_writes_one_line_per_event() {
        let line = log_one_event(Format::Console);
        assert_eq!(line.matches('\n').count(), 1);
        assert!(line.contains("warn  all is well"), "{line}");
        assert!(line.contains("size_bytes=7"), "{line}");
    }

    #[test]
    fn elapsed_format_shows_seconds_since_start() {
        let line = log_one_event(Format::Elapsed);
        assert!(line.starts_with("WARN[0000] all is well   "), "{line}");
        assert!(line.contains(" size_bytes=7"), "{line}");
    }

    #[test]
    fn error_names_the_output_that_cannot_be_opened() {
        let error = Outputs::open(&["/no/such/dir/log".to_owned()], None)
            .err()
            .expect("the output cannot be opened")
            .to_string();
        assert!(error.starts_with("log-outputs: cannot open /no/such/dir/log: "), "{error}");
    }
}
