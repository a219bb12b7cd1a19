//! Small test disks: one that can be filled and one that can be frozen.
//!
//! Both need a private mount namespace. The second also needs loop devices and `fsfreeze`. A frozen disk
//! thaws automatically after a timeout even if this process dies, so that nothing blocks on it forever.

use std::io::Write as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;

use crate::tools::output;

const SMALL_DISK_SIZE: &str = "640m";
const FREEZABLE_DISK_BYTES: u64 = 1 << 30;
/// The time after which a frozen disk thaws automatically.
pub const FROZEN_MAX: Duration = Duration::from_secs(8);

/// A small tmpfs that can be filled.
#[derive(Debug)]
pub struct SmallDisk(PathBuf);

impl SmallDisk {
    pub fn mount(mount_point: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir_all(mount_point)?;
        let size = format!("size={SMALL_DISK_SIZE}");
        output(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "none"]).arg(mount_point))?;
        Ok(Self(mount_point.to_owned()))
    }

    fn ballast(&self) -> PathBuf {
        self.0.join("ballast")
    }

    /// Fills all remaining space.
    pub fn fill(&self) -> anyhow::Result<()> {
        let mut file = std::fs::File::create(self.ballast()).context("cannot create the ballast file")?;
        let mut chunk = vec![0_u8; 1 << 20];
        while !chunk.is_empty() {
            if file.write_all(&chunk).is_err() {
                // Less than one chunk of space is left.
                chunk.truncate(chunk.len() / 2);
            }
        }
        Ok(())
    }

    pub fn free(&self) -> anyhow::Result<()> {
        std::fs::remove_file(self.ballast()).context("cannot remove the ballast file")
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = output(Command::new("umount").arg("-l").arg(&self.0));
    }
}

/// A file system on a loop device, which can be frozen.
#[derive(Debug)]
pub struct FreezableDisk {
    mount_point: PathBuf,
    /// The process that thaws the disk after the timeout.
    watchdog: Option<Child>,
}

impl FreezableDisk {
    /// Creates the image and mounts it. Fails if no loop device is available.
    pub fn mount(image: &Path, mount_point: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir_all(mount_point)?;
        std::fs::File::create(image)?.set_len(FREEZABLE_DISK_BYTES)?;
        output(Command::new("mkfs.ext4").args(["-q", "-F"]).arg(image))?;
        output(Command::new("mount").args(["-o", "loop"]).arg(image).arg(mount_point))?;
        let mut disk = Self { mount_point: mount_point.to_owned(), watchdog: None };
        disk.freeze().context("the disk cannot be frozen")?;
        disk.thaw();
        Ok(disk)
    }

    pub fn freeze(&mut self) -> anyhow::Result<()> {
        // Run the watchdog in its own process group, so that it survives if ours is killed.
        let watchdog = Command::new("sh")
            .args(["-c", &format!("sleep {}; exec fsfreeze -u \"$0\"", FROZEN_MAX.as_secs())])
            .arg(&self.mount_point)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .context("cannot start the thaw watchdog")?;
        self.watchdog = Some(watchdog);
        output(Command::new("fsfreeze").arg("-f").arg(&self.mount_point)).map(drop)
    }

    /// Thaws the disk if it is frozen.
    pub fn thaw(&mut self) {
        let _ = output(Command::new("fsfreeze").arg("-u").arg(&self.mount_point));
        if let Some(mut watchdog) = self.watchdog.take() {
            // Otherwise the watchdog would end a later freeze early.
            let _ = watchdog.kill();
            let _ = watchdog.wait();
        }
    }
}

impl Drop for FreezableDisk {
    fn drop(&mut self) {
        self.thaw();
        let _ = output(Command::new("umount").arg("-l").arg(&self.mount_point));
    }
}
