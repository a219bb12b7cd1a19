//! Tests that written databases can be read back, and that corruption causes an error and never a panic.

use quorate_bolt::Error;
use quorate_bolt::etcd::{BUCKETS, KEYS, LEASES, RevisionKey};
use quorate_bolt::read::{Database, Tree, TreeCursor};
use quorate_bolt::write::{DatabaseImage, ImageChunk, PAGE_BYTES};

type Entries = Vec<(Vec<u8>, Vec<u8>)>;

/// Entries for which the caller must supply most of the values.
struct DeferredValues(Entries);

impl quorate_bolt::write::BucketEntries for DeferredValues {
    fn len(&self) -> usize {
        self.0.len()
    }

    fn append_key(&self, index: usize, out: &mut Vec<u8>) {
        self.0.append_key(index, out);
    }

    fn value_len(&self, index: usize) -> usize {
        self.0[index].1.len()
    }

    fn value(&self, index: usize) -> Option<&[u8]> {
        index.is_multiple_of(3).then(|| &self.0[index].1[..])
    }
}

fn image(filled: &[(&'static str, Entries)]) -> Vec<u8> {
    let entries = |name: &str| {
        filled
            .iter()
            .find(|(filled, _)| *filled == name)
            .map(|(_, entries)| entries.clone())
            .unwrap_or_default()
    };
    let buckets = BUCKETS.map(|name| (name, entries(name)));
    let mut image = DatabaseImage::new(
        buckets
            .iter()
            .map(|(name, entries)| (*name, Box::new(DeferredValues(entries.clone())) as _))
            .collect(),
    );
    let mut bytes = Vec::new();
    let declared_len = image.size_bytes();
    while let Some(chunk) = image.next_chunk() {
        match chunk {
            ImageChunk::Bytes(chunk) => bytes.extend(chunk),
            ImageChunk::Value { bucket, index } => bytes.extend(&buckets[bucket].1[index].1),
        }
    }
    assert_eq!(bytes.len() as u64, declared_len);
    bytes
}

fn read(bytes: &[u8], name: &str) -> Result<Entries, Error> {
    let database = Database::open(bytes)?;
    let mut cursor = TreeCursor::new(database.bucket(name.as_bytes())?.unwrap_or(Tree::Page(0)));
    let mut entries = Vec::new();
    while let Some(entry) = cursor.next(&database)? {
        entries.push((entry.key.to_vec(), entry.value.to_vec()));
    }
    Ok(entries)
}

fn changes(count: u64, value_len: impl Fn(u64) -> usize) -> Entries {
    let key = |main| RevisionKey { main, sub: 0, is_delete: main % 7 == 0 }.to_bytes();
    (2..count + 2).map(|main| (key(main), vec![main as u8; value_len(main)])).collect()
}

#[test]
fn buckets_of_any_size_round_trip() {
    for count in [0, 1, 2, 100, 10_000, 60_000] {
        let keys = changes(count, |main| (main % 90) as usize);
        let bytes = image(&[(KEYS, keys.clone())]);
        assert_eq!(read(&bytes, KEYS).expect("the bucket is readable"), keys);
        assert!(read(&bytes, LEASES).expect("the bucket is readable").is_empty());
    }
    let keys = changes(300, |main| if main % 5 == 0 { main as usize * 1000 } else { PAGE_BYTES - 49 });
    let leases: Entries = (0..500u64).map(|id| (id.to_be_bytes().to_vec(), vec![1])).collect();
    let bytes = image(&[(KEYS, keys.clone()), (LEASES, leases.clone())]);
    assert_eq!(
        (
            read(&bytes, KEYS).expect("the bucket is readable"),
            read(&bytes, LEASES).expect("the bucket is readable")
        ),
        (keys, leases)
    );
}

#[test]
fn corruption_is_reported_as_an_error() {
    let bytes = image(&[(KEYS, changes(1000, |_| 100))]);
    assert!(
        matches!(read(&bytes[..bytes.len() - PAGE_BYTES], KEYS), Err(Error::Corrupt { .. })),
        "truncated file"
    );
    assert!(matches!(read(&[0; 10_000], KEYS), Err(Error::NotADatabase)));
    let changed = |index: usize, byte: u8| {
        let mut bytes = bytes.clone();
        bytes[index] = byte;
        bytes
    };
    // One valid meta page is sufficient.
    assert!(read(&changed(20, 9), KEYS).is_ok() && read(&changed(PAGE_BYTES + 20, 9), KEYS).is_ok());
    let first_leaf = 4 * PAGE_BYTES;
    let mut rejected = 0;
    for index in (first_leaf..first_leaf + 64).chain(bytes.len() - PAGE_BYTES..bytes.len() - PAGE_BYTES + 64)
    {
        for byte in [0, 1, 4, 0x7f, 0xff] {
            rejected += u32::from(read(&changed(index, byte), KEYS).is_err());
        }
    }
    assert!(rejected > 100, "{rejected}");
}
