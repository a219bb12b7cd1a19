//! Shows that a long command is still running, and what it last wrote to its log.

use std::fs::File;
use std::io::{IsTerminal as _, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::time::{Duration, Instant};

/// A terminal has one line that is redrawn. Anywhere else each report is a new line, so reports are less
/// frequent.
const TERMINAL_INTERVAL: Duration = Duration::from_millis(500);
const LOG_INTERVAL: Duration = Duration::from_secs(20);
/// Keeps the line within 80 columns. A line that wraps cannot be redrawn.
const TEXT_CHARS_MAX: usize = 64;
const LOG_TAIL_BYTES: u64 = 4096;
const CLEAR_LINE: &str = "\r\x1b[K";

/// The progress display of one step.
pub struct Progress {
    start: Instant,
    last_report: Instant,
    is_terminal: bool,
}

impl Progress {
    pub fn start() -> Self {
        let start = Instant::now();
        Self { start, last_report: start, is_terminal: std::io::stdout().is_terminal() }
    }

    /// Prints the elapsed time and the last line of `log`, unless the previous report is too recent.
    pub fn report(&mut self, log: &Path) {
        if self.last_report.elapsed() < if self.is_terminal { TERMINAL_INTERVAL } else { LOG_INTERVAL } {
            return;
        }
        self.last_report = Instant::now();
        let line =
            format!("    {:>5} s  {}", self.start.elapsed().as_secs(), last_line(log).unwrap_or_default());
        if self.is_terminal {
            print!("{CLEAR_LINE}{line}");
            let _ = std::io::stdout().flush();
        } else {
            println!("{line}");
        }
    }

    /// Removes the progress line from the terminal, so that other output starts on a clean line.
    pub fn clear(&self) {
        if self.is_terminal {
            print!("{CLEAR_LINE}");
            let _ = std::io::stdout().flush();
        }
    }
}

fn last_line(log: &Path) -> Option<String> {
    let mut file = File::open(log).ok()?;
    file.seek(SeekFrom::Start(file.metadata().ok()?.len().saturating_sub(LOG_TAIL_BYTES))).ok()?;
    let mut tail = Vec::new();
    file.read_to_end(&mut tail).ok()?;
    let tail = String::from_utf8_lossy(&tail);
    let line = tail.lines().rev().map(str::trim).find(|line| !line.is_empty())?;
    Some(line.chars().filter(|character| !character.is_control()).take(TEXT_CHARS_MAX).collect())
}
