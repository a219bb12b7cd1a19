//! Output to the systemd journal, through `tracing-journald`.
//!
//! That layer is not installed directly, for two reasons. It keeps an event's fields out of `MESSAGE`, so
//! `journalctl` would not show them and `--log-format` would have no effect. It also blocks without a timeout
//! if journald hangs. Formatted lines are therefore passed to a thread that owns the layer.

use std::io::{self, Write};
use std::sync::mpsc::{self, SyncSender};
use std::time::Duration;

use tracing::level_filters::LevelFilter;
use tracing::{Dispatch, Level, Metadata};
use tracing_journald::{Priority, PriorityMappings};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt as _;

/// The name of this output in `log-outputs`, as in etcd.
pub(crate) const OUTPUT: &str = "systemd/journal";
pub(crate) const SOCKET: &str = "/run/systemd/journal/socket";
/// Lines are dropped while this many are waiting to be sent.
const QUEUED_LINES_MAX: usize = 256;
/// The send timeout. If the journal hangs, lines are dropped so that the member does not block.
const SEND_TIMEOUT: Duration = Duration::from_millis(50);

pub(crate) struct Journal {
    queue: SyncSender<QueuedLine>,
}

struct QueuedLine {
    level: Level,
    text: String,
    /// Dropped once the line has been sent, which wakes the thread that logged it.
    _sent: SyncSender<()>,
}

impl Journal {
    /// Connects to the journal. Fails if journald is not listening.
    pub fn open(level: LevelFilter) -> io::Result<Self> {
        let priorities = PriorityMappings {
            info: Priority::Informational,
            debug: Priority::Debug,
            ..PriorityMappings::new()
        };
        let layer = tracing_journald::layer()?
            .with_syslog_identifier("quorate".to_owned())
            .with_priority_mappings(priorities);
        // An unfiltered subscriber would raise the process-wide maximum level, which makes disabled events
        // more expensive.
        Self::spawn(Dispatch::new(tracing_subscriber::registry().with(level).with(layer)))
    }

    /// Starts the thread that emits lines to `journald`. It ends when the journal is dropped.
    fn spawn(journald: Dispatch) -> io::Result<Self> {
        let (queue, lines) = mpsc::sync_channel(QUEUED_LINES_MAX);
        std::thread::Builder::new().name("quorate-journal".to_owned()).spawn(move || {
            tracing::dispatcher::with_default(&journald, || lines.into_iter().for_each(emit))
        })?;
        Ok(Self { queue })
    }
}

fn emit(line: QueuedLine) {
    match line.level {
        Level::ERROR => tracing::error!("{}", line.text),
        Level::WARN => tracing::warn!("{}", line.text),
        Level::INFO => tracing::info!("{}", line.text),
        _ => tracing::debug!("{}", line.text),
    }
}

pub(crate) struct JournalWriter<'a>(&'a Journal, Level);

impl<'a> MakeWriter<'a> for Journal {
    type Writer = JournalWriter<'a>;

    fn make_writer(&'a self) -> JournalWriter<'a> {
        JournalWriter(self, Level::INFO)
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> JournalWriter<'a> {
        JournalWriter(self, *event.level())
    }
}

impl Write for JournalWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let (sent, completion) = mpsc::sync_channel(0);
        let text = String::from_utf8_lossy(line.trim_ascii_end()).into_owned();
        if self.0.queue.try_send(QueuedLine { level: self.1, text, _sent: sent }).is_ok() {
            // Waiting ensures that the last line before an exit reaches the journal.
            let _ = completion.recv_timeout(SEND_TIMEOUT);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Stands in for journald. Each write blocks until the test receives it.
    struct BlockingOutput(SyncSender<String>);

    impl Write for BlockingOutput {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            let _ = self.0.send(String::from_utf8_lossy(line).into_owned());
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn lines_keep_their_level_and_a_hung_journal_does_not_block_the_caller() {
        let (output, received) = mpsc::sync_channel(0);
        let journald = tracing_subscriber::fmt().with_ansi(false).without_time().with_target(false);
        let journald = journald.with_writer(move || BlockingOutput(output.clone())).finish();
        let journal = Journal::spawn(journald.into()).expect("the thread starts");
        JournalWriter(&journal, Level::WARN).write_all(b"first peer=2\n").expect("the line is queued");
        JournalWriter(&journal, Level::ERROR).write_all(b"second\n").expect("the line is queued");
        drop(journal);
        assert_eq!(received.iter().take(2).collect::<String>(), " WARN first peer=2\nERROR second\n");
    }
}
