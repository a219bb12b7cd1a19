//! Shows the progress of long work on standard error. Nothing is drawn unless that is a terminal.

use std::io::Read;
use std::time::Duration;

use indicatif::{HumanBytes, ProgressBar, ProgressFinish, ProgressStyle};

/// The interval at which the display is redrawn while the work reports nothing.
const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// A progress bar or spinner. It is erased when its last clone is dropped, so drop it before printing a result.
#[derive(Clone, Debug)]
pub struct Progress(ProgressBar);

impl Progress {
    /// Starts a bar for processing `total` bytes. If the total is unknown, it shows only amount and speed.
    #[must_use]
    pub fn bytes(label: &str, total: Option<u64>) -> Self {
        let template = match total {
            Some(_) => "{msg} [{bar:30}] {bytes} of {total_bytes}, {bytes_per_sec}, {eta} left",
            None => "{spinner} {msg} {bytes}, {bytes_per_sec}",
        };
        Self::start(label, total, template)
    }

    /// Starts a spinner with the elapsed time, for work of unknown size.
    #[must_use]
    pub fn spinner(label: &str) -> Self {
        Self::start(label, None, "{spinner} {msg} {elapsed}")
    }

    fn start(label: &str, total: Option<u64>, template: &str) -> Self {
        let style = ProgressStyle::with_template(template).expect("the template is valid");
        let bar = total.map_or_else(ProgressBar::no_length, ProgressBar::new);
        let bar =
            bar.with_style(style.progress_chars("=> ").tick_chars("-\\|/ ")).with_message(label.to_owned());
        if !bar.is_hidden() {
            bar.enable_steady_tick(REDRAW_INTERVAL);
        }
        Self(bar.with_finish(ProgressFinish::AndClear))
    }

    /// Replaces the label, for example when the next step begins.
    pub fn set_label(&self, label: &str) {
        self.0.set_message(label.to_owned());
    }

    /// Returns a reader that counts the bytes read from `reader` as progress.
    pub fn count_reads<R: Read>(&self, reader: R) -> impl Read + use<R> {
        self.0.wrap_read(reader)
    }

    /// Erases the display now, even if clones still exist.
    pub fn finish(&self) {
        self.0.finish_and_clear();
    }
}

/// Formats a size for people, such as `1.50 MiB`.
#[must_use]
pub fn format_bytes(bytes: u64) -> String {
    HumanBytes(bytes).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_style_is_valid_and_reads_are_counted() {
        for progress in [Progress::bytes("a", Some(3)), Progress::bytes("a", None), Progress::spinner("a")] {
            let mut read = Vec::new();
            progress.count_reads(&b"abc"[..]).read_to_end(&mut read).expect("a slice is readable");
            assert_eq!((progress.0.position(), &read[..]), (3, &b"abc"[..]));
        }
    }
}
