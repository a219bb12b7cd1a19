//! Lines for systemd's journal, by its native protocol: a datagram each, with its priority.

use std::io::{self, Write};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tracing::{Level, Metadata};
use tracing_subscriber::fmt::MakeWriter;

/// What `log-outputs` calls it, as in etcd.
pub(crate) const OUTPUT: &str = "systemd/journal";
pub(crate) const SOCKET: &str = "/run/systemd/journal/socket";
/// A longer line is cut, so that it fits a datagram.
const LINE_BYTES_MAX: usize = 48 << 10;
/// A journal that hangs costs lines, not the member.
const SEND_TIMEOUT: Duration = Duration::from_millis(50);

pub(crate) struct Journal {
    socket: UnixDatagram,
    path: PathBuf,
}

impl Journal {
    /// Fails where no journal listens at `path`.
    pub fn open(path: &Path) -> io::Result<Self> {
        UnixDatagram::unbound()?.connect(path)?;
        // Not connected: the journal may be restarted.
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        Ok(Self { socket, path: path.to_owned() })
    }
}

pub(crate) struct Entry<'a>(&'a Journal, Level);

impl<'a> MakeWriter<'a> for Journal {
    type Writer = Entry<'a>;

    fn make_writer(&'a self) -> Entry<'a> {
        Entry(self, Level::INFO)
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> Entry<'a> {
        Entry(self, *event.level())
    }
}

impl Write for Entry<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let priority = match self.1 {
            Level::ERROR => 3,
            Level::WARN => 4,
            Level::INFO => 6,
            _ => 7,
        };
        let message = line[..line.len().min(LINE_BYTES_MAX)].trim_ascii_end();
        // With its length, so that a line break in it begins no other field.
        let head = format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER=quorate\nMESSAGE\n");
        let datagram = [head.as_bytes(), &(message.len() as u64).to_le_bytes(), message, b"\n"].concat();
        let _ = self.0.socket.send_to(&datagram, &self.0.path);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;

    use super::*;

    #[test]
    fn a_line_has_its_priority_and_cannot_add_fields() {
        let folder = tempfile::tempdir().expect("a folder");
        // The path of a socket has to be short, however deep the folder lies.
        let opened = std::fs::File::open(folder.path()).expect("opens");
        let path = PathBuf::from(format!("/proc/self/fd/{}/socket", opened.as_raw_fd()));
        assert!(Journal::open(&path).is_err(), "nobody listens yet");
        let listener = UnixDatagram::bind(&path).expect("binds");
        listener.set_nonblocking(true).expect("a socket");
        Entry(&Journal::open(&path).expect("opens"), Level::WARN).write_all(b"a\nB=c\n").expect("sent");
        let mut datagram = [0; 100];
        let len = listener.recv(&mut datagram).expect("a datagram");
        assert_eq!(
            &datagram[..len],
            b"PRIORITY=4\nSYSLOG_IDENTIFIER=quorate\nMESSAGE\n\x05\0\0\0\0\0\0\0a\nB=c\n"
        );
    }
}
