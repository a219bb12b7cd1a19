//! Test writers for etcd's formats: protobuf fields, the goraft log, and WAL frames.

use std::path::{Path, PathBuf};

pub fn varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// A protobuf field value: a varint or bytes.
pub enum ProtoField<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

pub fn message(fields: &[(u64, ProtoField<'_>)]) -> Vec<u8> {
    let mut out = Vec::new();
    for (tag, field) in fields {
        match field {
            ProtoField::Number(number) => {
                varint(&mut out, tag << 3);
                varint(&mut out, *number);
            }
            ProtoField::Bytes(bytes) => {
                varint(&mut out, tag << 3 | 2);
                varint(&mut out, bytes.len() as u64);
                out.extend_from_slice(bytes);
            }
        }
    }
    out
}

/// Encodes an entry of the goraft log.
pub fn goraft_entry(index: u64, term: u64, name: &str, command: &str) -> Vec<u8> {
    let data = message(&[
        (1, ProtoField::Number(index)),
        (2, ProtoField::Number(term)),
        (3, ProtoField::Bytes(name.as_bytes())),
        (4, ProtoField::Bytes(command.as_bytes())),
    ]);
    [format!("{:8x}\n", data.len()).as_bytes(), &data].concat()
}

/// Returns the JSON of a store whose root has the given children.
pub fn store_json(children: &str, index: u64) -> String {
    format!(
        "{{\"Root\":{},\"WatcherHub\":{{\"EventHistory\":null}},\"CurrentIndex\":{index},\"Stats\":{{}},\
         \"CurrentVersion\":2}}",
        node_json(0, 0, "0001-01-01T00:00:00Z", "", &format!("{{{children}}}"))
    )
}

pub fn node_json(created: u64, modified: u64, expires: &str, value: &str, children: &str) -> String {
    format!(
        "{{\"Path\":\"-\",\"CreatedIndex\":{created},\"ModifiedIndex\":{modified},\"ExpireTime\":\"{expires}\",\
         \"ACL\":\"\",\"Value\":{value:?},\"Children\":{children}}}"
    )
}

pub fn file_json(created: u64, modified: u64, value: &str) -> String {
    node_json(created, modified, "0001-01-01T00:00:00Z", value, "null")
}

/// Writes WAL files with framed records and chained CRCs.
pub struct WalWriter {
    dir: PathBuf,
    crc: u32,
    files: u64,
    pub file: Vec<u8>,
    name: String,
}

impl WalWriter {
    pub fn new(dir: &Path) -> Self {
        std::fs::create_dir_all(dir).expect("the directory can be created");
        let mut wal = Self { dir: dir.to_owned(), crc: 0, files: 0, file: Vec::new(), name: String::new() };
        wal.begin_file(0);
        wal
    }

    pub fn begin_file(&mut self, index: u64) {
        self.end_file(0);
        self.name = format!("{:016x}-{index:016x}.wal", self.files);
        self.files += 1;
        self.record(4, None);
        self.record(1, Some(&message(&[(1, ProtoField::Number(7)), (2, ProtoField::Number(8))])));
    }

    /// Writes the current file to disk, followed by `unused` zero bytes.
    pub fn end_file(&mut self, unused: usize) {
        if !self.name.is_empty() {
            self.file.resize(self.file.len() + unused, 0);
            std::fs::write(self.dir.join(&self.name), &self.file).expect("the file can be written");
            self.file.clear();
        }
    }

    pub fn record(&mut self, kind: u64, data: Option<&[u8]>) {
        let mut fields = vec![(1, ProtoField::Number(kind))];
        if let Some(data) = data {
            self.crc = crc32c::crc32c_append(self.crc, data);
        }
        fields.push((2, ProtoField::Number(u64::from(self.crc))));
        if let Some(data) = data {
            fields.push((3, ProtoField::Bytes(data)));
        }
        let record = message(&fields);
        let padding = (8 - record.len() % 8) % 8;
        let mut length = record.len() as u64;
        if padding > 0 {
            length |= (0x80 | padding as u64) << 56;
        }
        self.file.extend_from_slice(&length.to_le_bytes());
        self.file.extend_from_slice(&record);
        self.file.resize(self.file.len() + padding, 0);
    }

    pub fn entry(&mut self, index: u64, term: u64, kind: u64, data: &[u8]) {
        let entry = message(&[
            (1, ProtoField::Number(kind)),
            (2, ProtoField::Number(term)),
            (3, ProtoField::Number(index)),
            (4, ProtoField::Bytes(data)),
        ]);
        self.record(2, Some(&entry));
    }

    pub fn state(&mut self, term: u64, commit: u64) {
        self.record(3, Some(&message(&[(1, ProtoField::Number(term)), (3, ProtoField::Number(commit))])));
    }
}

/// A v2 API request.
#[derive(Clone, Copy, Default)]
pub struct V2Request<'a> {
    pub method: &'a str,
    pub path: &'a str,
    pub value: &'a str,
    pub dir: bool,
    pub previous_value: &'a str,
    pub previous_index: u64,
    pub previous_exist: Option<bool>,
    pub expiration: u64,
    pub recursive: bool,
    pub time: u64,
    pub refresh: bool,
}

impl V2Request<'_> {
    pub fn bytes(&self) -> Vec<u8> {
        let mut fields = vec![
            (1, ProtoField::Number(77)),
            (2, ProtoField::Bytes(self.method.as_bytes())),
            (3, ProtoField::Bytes(self.path.as_bytes())),
            (4, ProtoField::Bytes(self.value.as_bytes())),
            (5, ProtoField::Number(u64::from(self.dir))),
            (6, ProtoField::Bytes(self.previous_value.as_bytes())),
            (7, ProtoField::Number(self.previous_index)),
        ];
        if let Some(exist) = self.previous_exist {
            fields.push((8, ProtoField::Number(u64::from(exist))));
        }
        fields.push((9, ProtoField::Number(self.expiration)));
        fields.push((12, ProtoField::Number(u64::from(self.recursive))));
        fields.push((15, ProtoField::Number(self.time)));
        if self.refresh {
            fields.push((17, ProtoField::Number(1)));
        }
        message(&fields)
    }
}
