//! The backup file: a description, followed by the store's backup format compressed with zstd. See
//! `docs/formats/backup.md`.

use std::cell::RefCell;
use std::fs::File;
use std::io::{self, BufReader, Cursor, Read, Write};
use std::path::Path;
use std::rc::Rc;

use anyhow::Context as _;
use quorate_command::progress::Progress;
use quorate_store::{BACKUP_MAGIC, Backup, BackupError};
use serde::{Deserialize, Serialize};

/// The start of the description, which is a frame that zstd decoders skip.
const DESCRIPTION_MAGIC: [u8; 4] = 0x184D_2A51_u32.to_le_bytes();
const ZSTD_MAGIC: [u8; 4] = 0xFD2F_B528_u32.to_le_bytes();
const DESCRIPTION_BYTES_MAX: usize = 1 << 20;
/// zstd's default level, which is about as fast as a disk.
const COMPRESSION_LEVEL: i32 = 3;
const BUFFER_BYTES: usize = 256 << 10;

/// What is known about the origin of a backup. A restore uses it only to print instructions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct BackupDescription {
    /// When the backup began, in RFC 3339 format.
    pub created: Option<String>,
    /// The server command of the member, such as `eventstore`.
    pub mode: Option<String>,
    /// The port of the Colonies API, if the member served it.
    pub colonies_port: Option<u16>,
    /// Whether that port was served without TLS.
    pub is_colonies_insecure: bool,
}

/// A backup whose headers have been read.
pub(crate) struct BackupFile {
    pub description: BackupDescription,
    pub is_compressed: bool,
    pub backup: Backup,
}

/// A file or standard input, of which only the first bytes have been examined.
pub(crate) struct Input {
    magic: Vec<u8>,
    reader: Box<dyn Read>,
    /// The size, if the input is a regular file.
    len: Option<u64>,
}

/// Returns whether `path` is `-`, which stands for standard input or output.
pub(crate) fn is_standard_stream(path: &Path) -> bool {
    path.as_os_str() == "-"
}

impl Input {
    /// Opens `path`, or standard input for `-`.
    pub fn open(path: &Path) -> anyhow::Result<Self> {
        if is_standard_stream(path) {
            return Self::new(Box::new(io::stdin()), None).context("cannot read standard input");
        }
        let open = || {
            let file = File::open(path)?;
            let metadata = file.metadata()?;
            Self::new(Box::new(file), metadata.is_file().then_some(metadata.len()))
        };
        open().with_context(|| format!("cannot read {}", path.display()))
    }

    fn new(mut reader: Box<dyn Read>, len: Option<u64>) -> io::Result<Self> {
        let mut magic = Vec::new();
        reader.by_ref().take(BACKUP_MAGIC.len() as u64).read_to_end(&mut magic)?;
        Ok(Self { magic, reader, len })
    }

    pub fn is_backup(&self) -> bool {
        self.magic == BACKUP_MAGIC || self.is_compressed()
    }

    pub fn is_regular_file(&self) -> bool {
        self.len.is_some()
    }

    fn is_compressed(&self) -> bool {
        self.magic.starts_with(&DESCRIPTION_MAGIC) || self.magic.starts_with(&ZSTD_MAGIC)
    }

    /// Starts a progress bar for reading this input.
    pub fn progress(&self, label: &str) -> Progress {
        Progress::bytes(label, self.len)
    }

    /// Returns all bytes of the input.
    pub fn into_reader(self) -> impl Read + use<> {
        Cursor::new(self.magic).chain(self.reader)
    }

    /// Reads the headers of the backup. Further reads count towards `progress`.
    pub fn into_backup(self, progress: Option<&Progress>) -> Result<BackupFile, BackupError> {
        if !self.is_backup() {
            return Err(BackupError::UnknownFormat);
        }
        let (is_compressed, is_described) =
            (self.is_compressed(), self.magic.starts_with(&DESCRIPTION_MAGIC));
        let reader: Box<dyn Read> = match progress {
            Some(progress) => Box::new(progress.count_reads(self.into_reader())),
            None => Box::new(self.into_reader()),
        };
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, reader);
        let description =
            if is_described { read_description(&mut reader)? } else { BackupDescription::default() };
        let backup = match is_compressed {
            true => Backup::open(zstd::Decoder::with_buffer(reader)?)?,
            false => Backup::open(reader)?,
        };
        Ok(BackupFile { description, is_compressed, backup })
    }
}

fn read_description(reader: &mut impl Read) -> Result<BackupDescription, BackupError> {
    let corrupt = || BackupError::Corrupt("its description".to_owned());
    let (mut magic, mut len) = ([0; 4], [0; 4]);
    reader.read_exact(&mut magic)?;
    reader.read_exact(&mut len)?;
    let len = u32::from_le_bytes(len) as usize;
    if len > DESCRIPTION_BYTES_MAX {
        return Err(corrupt());
    }
    let mut frame = vec![0; len];
    reader.read_exact(&mut frame)?;
    let (crc, json) = frame.split_first_chunk().ok_or_else(corrupt)?;
    if u32::from_le_bytes(*crc) != crc32c::crc32c(json) {
        return Err(corrupt());
    }
    serde_json::from_slice(json).map_err(|_| corrupt())
}

/// Copies the uncompressed backup in `source` to `out`, and verifies it on the way. With a `description`, the
/// copy is compressed. `inspect` sees the header first, and may refuse the backup.
pub(crate) fn copy_verified<T>(
    source: impl Read + 'static,
    mut out: impl Write + 'static,
    description: Option<&BackupDescription>,
    inspect: impl FnOnce(&Backup) -> anyhow::Result<T>,
) -> anyhow::Result<T> {
    let sink = match description {
        Some(description) => {
            let json = serde_json::to_vec(description)?;
            let (len, crc) = (u32::try_from(json.len() + 4)?, crc32c::crc32c(&json));
            let frame = [&DESCRIPTION_MAGIC[..], &len.to_le_bytes(), &crc.to_le_bytes(), &json].concat();
            out.write_all(&frame).map_err(write_error)?;
            let mut encoder = zstd::Encoder::new(out, COMPRESSION_LEVEL)?;
            encoder.include_checksum(true)?;
            Sink::Compressed(encoder)
        }
        None => Sink::Plain(out),
    };
    let copy = Rc::new(RefCell::new(Destination { sink, error: None }));
    let verified = Backup::open(CopyingReader { source, copy: copy.clone() })
        .map_err(anyhow::Error::from)
        .and_then(|backup| inspect(&backup).and_then(|inspected| Ok(backup.verify().map(|()| inspected)?)));
    let Destination { sink, error } = Rc::into_inner(copy).expect("the reader was dropped").into_inner();
    if let Some(error) = error {
        return Err(write_error(error));
    }
    // After a failure the frame stays unfinished, so that nobody mistakes the output for a backup.
    let inspected = verified?;
    let mut out = match sink {
        Sink::Compressed(encoder) => encoder.finish().map_err(write_error)?,
        Sink::Plain(out) => out,
    };
    out.flush().map_err(write_error)?;
    Ok(inspected)
}

/// Converts the error to text. Other commands treat a closed pipe as success, but a partial backup is not one.
fn write_error(error: io::Error) -> anyhow::Error {
    anyhow::anyhow!("cannot write the backup: {error}")
}

enum Sink<W: Write> {
    Compressed(zstd::Encoder<'static, W>),
    Plain(W),
}

struct Destination<W: Write> {
    sink: Sink<W>,
    /// The error that ended the copy, if writing failed.
    error: Option<io::Error>,
}

/// A reader that also writes everything that it reads to a destination.
struct CopyingReader<R, W: Write> {
    source: R,
    copy: Rc<RefCell<Destination<W>>>,
}

impl<R: Read, W: Write> Read for CopyingReader<R, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let len = self.source.read(buffer)?;
        let mut copy = self.copy.borrow_mut();
        copy.error = match &mut copy.sink {
            Sink::Compressed(encoder) => encoder.write_all(&buffer[..len]).err(),
            Sink::Plain(out) => out.write_all(&buffer[..len]).err(),
        };
        if copy.error.is_some() { Err(io::Error::other("the copy failed")) } else { Ok(len) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DESCRIPTION: BackupDescription =
        BackupDescription { created: None, mode: None, colonies_port: Some(7), is_colonies_insecure: true };

    fn written(description: Option<&BackupDescription>) -> Vec<u8> {
        let file = tempfile::NamedTempFile::new().expect("a temporary file can be created");
        let source = Cursor::new(quorate_store::Store::in_memory().export().backup_header());
        let out = file.reopen().expect("the file can be opened");
        copy_verified(source, out, description, |_| Ok(())).expect("the backup is valid");
        std::fs::read(file.path()).expect("the file is readable")
    }

    fn verify(bytes: &[u8]) -> Result<BackupDescription, BackupError> {
        let file = Input::new(Box::new(Cursor::new(bytes.to_vec())), None)?.into_backup(None)?;
        file.backup.verify().map(|()| file.description)
    }

    #[test]
    fn compressed_backup_is_a_zstd_file_of_the_uncompressed_one() {
        let (compressed, plain) = (written(Some(&DESCRIPTION)), written(None));
        assert_eq!(zstd::decode_all(&compressed[..]).expect("the file is valid zstd"), plain);
        assert_eq!(verify(&compressed).expect("the backup is valid"), DESCRIPTION);
        verify(&plain).expect("an uncompressed backup is valid");
        verify(&zstd::encode_all(&plain[..], 1).expect("it compresses")).expect("any zstd file is valid");
    }

    #[test]
    fn truncation_and_corruption_are_detected() {
        let bytes = written(Some(&DESCRIPTION));
        for len in 0..bytes.len() {
            assert!(verify(&bytes[..len]).is_err(), "{len} of {} bytes", bytes.len());
        }
        for offset in [5, 9, 20, bytes.len() - 10, bytes.len() - 1] {
            let mut changed = bytes.clone();
            changed[offset] ^= 0x55;
            assert!(verify(&changed).is_err(), "offset {offset}");
        }
        assert!(verify(&[&bytes[..], b"more"].concat()).is_err());
    }
}
