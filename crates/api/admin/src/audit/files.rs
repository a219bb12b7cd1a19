//! Writes a member's audit records to files in its data directory, as lines of JSON.
//!
//! Invariants:
//!
//! - A request never waits for the disk. Records are queued, and a thread that exists only while there are any
//!   writes them.
//! - Memory and disk use are bounded. Records that are dropped are counted, and the count is recorded.
//! - Deletions have a queue and files of their own, so that no number of them displaces a change.

use std::collections::VecDeque;
use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, BufRead as _, BufReader, BufWriter, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, SystemTime};

use quorate_admin_wire::AuditRecord;
use quorate_member::{LogRateLimiter, with_current_subscriber};
use quorate_net::audit::{AuditCategory, AuditEvent, AuditSink};

/// The directory of the audit log within the data directory.
pub const AUDIT_DIR: &str = "audit";
/// The files, indexed by [`AuditCategory`].
const FILE_NAMES: [&str; 2] = ["changes.log", "deletions.log"];
/// The size at which a file replaces its predecessor, `NAME.1`.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// The memory that each queue may take.
const QUEUE_BYTES_MAX: usize = 8 << 20;
/// The memory that a queued record takes besides the text of its object.
const RECORD_OVERHEAD_BYTES: usize = 256;
/// How long records are collected before they are written together.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
struct Queue {
    events: Vec<AuditEvent>,
    bytes: usize,
    /// The number of records that were lost since the last successful write.
    dropped: usize,
}

#[derive(Debug, Default)]
struct Pending {
    queues: [Queue; 2],
    /// The most recent writer thread.
    writer: Option<JoinHandle<()>>,
    is_writer_running: bool,
    is_closed: bool,
}

/// The audit log of one member. Creating it touches no file.
#[derive(Debug)]
pub struct AuditLog {
    /// `None` if the member keeps its data in memory.
    dir: Option<PathBuf>,
    member: String,
    pending: Mutex<Pending>,
    /// Held while the files are written or read.
    files: Mutex<()>,
    log_limiter: LogRateLimiter,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn format_time(time: SystemTime) -> String {
    format!("{:.6}", jiff::Timestamp::try_from(time).unwrap_or_default())
}

impl AuditSink for AuditLog {
    fn record(self: Arc<Self>, event: AuditEvent) {
        let mut pending = lock(&self.pending);
        if self.dir.is_none() || pending.is_closed {
            return;
        }
        let queue = &mut pending.queues[event.category as usize];
        if queue.bytes >= QUEUE_BYTES_MAX {
            queue.dropped += 1;
        } else {
            queue.bytes += RECORD_OVERHEAD_BYTES + event.object.len();
            queue.events.push(event);
        }
        if !pending.is_writer_running {
            let log = Arc::clone(&self);
            let thread = std::thread::Builder::new().name("quorate-audit".to_owned());
            // If no thread can be started, the next record tries again.
            pending.writer = thread.spawn(with_current_subscriber(move || log.write_until_idle())).ok();
            pending.is_writer_running = pending.writer.is_some();
        }
    }
}

impl AuditLog {
    #[must_use]
    pub fn new(data_dir: Option<&Path>, member: &str) -> Self {
        Self {
            dir: data_dir.map(|dir| dir.join(AUDIT_DIR)),
            member: member.to_owned(),
            pending: Mutex::default(),
            files: Mutex::default(),
            log_limiter: LogRateLimiter::default(),
        }
    }

    fn write_until_idle(&self) {
        loop {
            std::thread::park_timeout(BATCH_INTERVAL);
            let mut pending = lock(&self.pending);
            if pending.queues.iter().all(|queue| queue.events.is_empty()) {
                pending.is_writer_running = false;
                return;
            }
            drop(pending);
            self.flush();
        }
    }

    /// Writes what is queued and ends the writer thread. Later records are discarded.
    pub fn close(&self) {
        let writer = {
            let mut pending = lock(&self.pending);
            pending.is_closed = true;
            pending.writer.take()
        };
        self.flush();
        if let Some(writer) = writer {
            writer.thread().unpark();
            let _ = writer.join();
        }
    }

    fn flush(&self) {
        let Some(dir) = &self.dir else { return };
        let _files = lock(&self.files);
        for (index, name) in FILE_NAMES.into_iter().enumerate() {
            let queue = std::mem::take(&mut lock(&self.pending).queues[index]);
            let count = queue.events.len() + queue.dropped;
            if count == 0 {
                continue;
            }
            if let Err(error) = self.append(dir, name, queue, index == AuditCategory::Change as usize) {
                lock(&self.pending).queues[index].dropped += count;
                if self.log_limiter.permit("audit").is_some() {
                    tracing::warn!(%error, dir = %dir.display(), "cannot write the audit log; records are being lost");
                }
            }
        }
    }

    fn append(&self, dir: &Path, name: &str, queue: Queue, is_synced: bool) -> io::Result<()> {
        // Not recursively: a data directory that has been deleted must not come back.
        match DirBuilder::new().mode(0o700).create(dir) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        let path = dir.join(name);
        if path.metadata().is_ok_and(|file| file.len() >= FILE_BYTES_MAX) {
            std::fs::rename(&path, dir.join(format!("{name}.1")))?;
        }
        let mut file = BufWriter::new(OpenOptions::new().create(true).append(true).mode(0o600).open(path)?);
        let loss = (queue.dropped > 0).then(|| AuditRecord {
            time: format_time(SystemTime::now()),
            member: self.member.clone(),
            action: "audit.dropped".to_owned(),
            object: format!("{} records", queue.dropped),
            ..AuditRecord::default()
        });
        for record in queue.events.into_iter().map(|event| self.to_record(event)).chain(loss) {
            serde_json::to_writer(&mut file, &record)?;
            file.write_all(b"\n")?;
        }
        file.flush()?;
        // Deletions can be as frequent as writes, and syncing them would compete with the WAL.
        if is_synced { file.get_ref().sync_data() } else { Ok(()) }
    }

    fn to_record(&self, event: AuditEvent) -> AuditRecord {
        AuditRecord {
            time: format_time(event.time),
            member: self.member.clone(),
            address: event.address(),
            certificate: event.certificate().map(str::to_owned),
            outcome: event.outcome().to_owned(),
            user: event.user,
            api: event.api.to_owned(),
            action: event.action.into_owned(),
            object: event.object,
        }
    }

    /// Returns the last `limit` records whose user, action, object or address contains `text`, oldest first. It
    /// blocks on the disk.
    pub fn recent(&self, limit: usize, text: &str) -> io::Result<Vec<AuditRecord>> {
        let Some(dir) = &self.dir else { return Err(io::Error::other("this member has no data directory")) };
        self.flush();
        let is_match = |record: &AuditRecord| {
            [&record.action, &record.object, &record.address]
                .into_iter()
                .chain(&record.user)
                .any(|field| field.contains(text))
        };
        let mut records = Vec::new();
        for name in FILE_NAMES {
            // Both files are opened together, so that a rotation cannot come between them.
            let files = {
                let _files = lock(&self.files);
                [format!("{name}.1"), name.to_owned()].map(|name| File::open(dir.join(name)))
            };
            let mut last = VecDeque::new();
            for file in files
                .into_iter()
                .filter(|file| !matches!(file, Err(error) if error.kind() == ErrorKind::NotFound))
            {
                for line in BufReader::new(file?).split(b'\n') {
                    // A crash or a full disk can leave half a line.
                    last.extend(serde_json::from_slice::<AuditRecord>(&line?).ok().filter(is_match));
                    if last.len() > limit {
                        last.pop_front();
                    }
                }
            }
            records.extend(last);
        }
        records.sort_by(|a, b| a.time.cmp(&b.time));
        Ok(records.split_off(records.len().saturating_sub(limit)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(category: AuditCategory, object: String) -> AuditEvent {
        let (time, action) = (SystemTime::now(), "test".into());
        AuditEvent { time, category, api: "test", user: None, action, object, is_done: true, origin: None }
    }

    #[test]
    fn flood_of_deletions_is_bounded_and_displaces_no_change() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let log = Arc::new(AuditLog::new(Some(dir.path()), "m1"));
        let files = lock(&log.files);
        for _ in 0..10 {
            Arc::clone(&log).record(event(AuditCategory::Deletion, "k".repeat(QUEUE_BYTES_MAX / 8)));
        }
        Arc::clone(&log).record(event(AuditCategory::Change, "m3".to_owned()));
        drop(files);
        log.close();
        let objects = |text| -> Vec<String> {
            log.recent(100, text)
                .expect("the files can be read")
                .into_iter()
                .map(|record| record.object)
                .collect()
        };
        assert_eq!(
            (objects("m3"), objects("audit.dropped")),
            (vec!["m3".to_owned()], vec!["2 records".to_owned()])
        );
    }

    #[test]
    fn full_file_is_rotated_and_still_read() {
        let dir = tempfile::tempdir().expect("a temporary directory can be created");
        let log = Arc::new(AuditLog::new(Some(dir.path()), "m1"));
        Arc::clone(&log).record(event(AuditCategory::Change, "old".to_owned()));
        log.flush();
        let path = dir.path().join(AUDIT_DIR).join(FILE_NAMES[0]);
        let file = OpenOptions::new().write(true).open(&path).expect("the file exists");
        file.set_len(FILE_BYTES_MAX).expect("the file can be extended");
        Arc::clone(&log).record(event(AuditCategory::Change, "new".to_owned()));
        log.close();
        let records = log.recent(10, "").expect("the files can be read");
        assert_eq!(records.iter().map(|record| record.object.as_str()).collect::<Vec<_>>(), ["old", "new"]);
        assert!(path.metadata().expect("the file exists").len() < 1000);
    }
}
