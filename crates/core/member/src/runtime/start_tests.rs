//! Tests that a panic in one member does not affect other members in the same process.

use std::io;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use quorate_disk::{File, FileInfo, MemoryDisk, OpenMode};
use quorate_models::keys;
use quorate_replica::RequestError;

use super::*;
use crate::runtime::StopReason;
use crate::socket::ListenAddress;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A disk that panics on the next write once `panics` is set.
struct PanickingDisk {
    disk: MemoryDisk,
    panics: Arc<AtomicBool>,
}

struct PanickingFile {
    file: Arc<dyn File>,
    panics: Arc<AtomicBool>,
}

impl Disk for PanickingDisk {
    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Arc<dyn File>> {
        let file = self.disk.open(path, mode)?;
        Ok(Arc::new(PanickingFile { file, panics: self.panics.clone() }))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<FileInfo>> {
        self.disk.list(dir)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        self.disk.remove(path)
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        self.disk.sync_dir(dir)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes()
    }
}

impl File for PanickingFile {
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_at(buf, offset)
    }

    fn try_read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<bool> {
        self.file.try_read_at(buf, offset)
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        assert!(!self.panics.load(Ordering::Acquire), "injected panic");
        self.file.write_at(data, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        self.file.sync_data()
    }

    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        self.file.preallocate(len)
    }

    fn truncate(&self, len: u64) -> io::Result<()> {
        self.file.truncate(len)
    }

    fn is_direct(&self) -> bool {
        self.file.is_direct()
    }
}

/// Starts a single-member cluster with its log and its store on the given disks.
fn member(wal_disk: Arc<dyn Disk>, disk: Arc<dyn Disk>) -> RunningMember {
    let mut config = Config::new("alone");
    config.heartbeat_interval = Duration::from_millis(10);
    config.election_timeout = Duration::from_millis(100);
    let listeners = transport::bind(&[ListenAddress::Tcp(([127, 0, 0, 1], 0).into())], &config.peer_tls)
        .expect("a free port is available");
    config.advertise_peer_urls = listeners.iter().map(transport::PeerListener::url).collect();
    config.initial_cluster = vec![(config.name.clone(), config.advertise_peer_urls[0].clone())];
    start_with(StartResources { config, listeners, disks: Disks { wal: wal_disk, data: disk, _lock: None } })
        .expect("the member starts")
}

async fn write(handle: &MemberHandle) -> Result<(), RequestError> {
    let (key, value) = (Bytes::from_static(b"key"), Bytes::from_static(b"value"));
    let put = keys::Put { key, value, lease: 0, prev_kv: false, ignore_value: false, ignore_lease: false };
    handle.propose::<quorate_models::keys::Keys>(keys::encode(&keys::Command::Put(put))).await.map(drop)
}

fn healthy_disk() -> Arc<dyn Disk> {
    Arc::new(MemoryDisk::new())
}

#[tokio::test]
async fn panic_while_writing_the_wal_fails_only_its_own_member() {
    let bystander = member(healthy_disk(), healthy_disk());
    bystander.handle().read_index().await.expect("the member becomes the leader");
    let panics = Arc::new(AtomicBool::new(false));
    let running =
        member(Arc::new(PanickingDisk { disk: MemoryDisk::new(), panics: panics.clone() }), healthy_disk());
    let handle = running.handle();
    handle.read_index().await.expect("the member becomes the leader");
    write(&handle).await.expect("the write succeeds");
    panics.store(true, Ordering::Release);
    write(&handle).await.expect_err("the write cannot become durable");
    let mut stopped = running.stopped();
    let stop_reason = tokio::time::timeout(TIMEOUT, stopped.wait_for(Option::is_some))
        .await
        .expect("the member stops before the timeout");
    let stop_reason = stop_reason.expect("the member reports why it stopped").clone();
    assert!(
        matches!(&stop_reason, Some(StopReason::Failed { reason }) if reason.contains("the thread quorate-wal panicked")),
        "{stop_reason:?}"
    );
    let error = write(&handle).await.expect_err("a failed member rejects writes");
    assert!(matches!(error, RequestError::Stopped { .. }), "{error}");
    running.stop();
    write(&bystander.handle()).await.expect("the other member keeps serving");
    bystander.stop();
}

#[tokio::test]
async fn panic_while_writing_a_checkpoint_fails_only_the_checkpoint() {
    let panics = Arc::new(AtomicBool::new(false));
    let running =
        member(healthy_disk(), Arc::new(PanickingDisk { disk: MemoryDisk::new(), panics: panics.clone() }));
    let handle = running.handle();
    handle.read_index().await.expect("the member becomes the leader");
    write(&handle).await.expect("the write succeeds");
    panics.store(true, Ordering::Release);
    assert!(handle.checkpoint().await.is_err(), "the checkpoint succeeded despite the panic");
    write(&handle).await.expect("the member keeps serving");
    running.stop();
}
