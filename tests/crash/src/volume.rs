//! A dedicated file system for a node: ext4 on a loop device, for simulating power loss or a full disk.
//!
//! This needs root and loop devices; without them, the scenarios that use it are skipped. The file system is unmounted
//! on drop.

use crate::native;
use conformance::fault::{ErrorContext, Fault};
use conformance::process::{CLIENT_DEADLINE, run};
use std::path::{Path, PathBuf};
use std::process::Command;

/// The effect of a power loss on the ext4 journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// The running journal transaction is written first, so file names and sizes may survive without their data.
    JournalKept,
    /// The running journal transaction is lost.
    JournalLost,
}

/// A mounted file system.
pub struct Volume {
    image: PathBuf,
    options: String,
    /// The mount point.
    pub mounted: PathBuf,
}

impl Volume {
    /// Creates an ext4 file system of `mib` MiB and mounts it in `folder` with the given options.
    pub fn ext4(folder: &Path, name: &str, mib: u64, options: &str) -> Result<Volume, Fault> {
        Volume::on(image(folder, name), folder, name, mib, options)
    }

    /// Like [`Volume::ext4`], with an image that may be larger than its backing storage.
    pub fn on(image: PathBuf, folder: &Path, name: &str, mib: u64, options: &str) -> Result<Volume, Fault> {
        needs_root()?;
        let file = std::fs::File::create(&image).during(image.display())?;
        file.set_len(mib << 20).during(image.display())?;
        let mut command = Command::new("mkfs.ext4");
        command.args(["-q", "-F", "-m", "0", "-J", "size=4"]).arg(&image);
        run(&mut command, CLIENT_DEADLINE).map_err(skip)?;
        let mounted = folder.join(name);
        std::fs::create_dir_all(&mounted).during(mounted.display())?;
        let volume = Volume { image, options: format!("loop{options}"), mounted };
        volume.mount().map_err(skip)?;
        Ok(volume)
    }

    fn mount(&self) -> Result<(), Fault> {
        let mut command = Command::new("mount");
        command.args(["-o", &self.options]).arg(&self.image).arg(&self.mounted);
        run(&mut command, CLIENT_DEADLINE).map(|_| ())
    }

    /// Writes back the given file ranges (path, offset, length), then simulates a power loss.
    pub fn cut(&self, cut: Cut, written_back: &[(PathBuf, u64, u64)]) -> Result<(), Fault> {
        let mut command = Command::new(native::powercut()?);
        command.arg(&self.mounted).arg(if cut == Cut::JournalKept { "1" } else { "2" });
        for (path, offset, len) in written_back {
            command.arg(path).arg(offset.to_string()).arg(len.to_string());
        }
        run(&mut command, CLIENT_DEADLINE).map(|_| ())
    }

    /// Returns the free space in bytes.
    pub fn free(&self) -> Result<u64, Fault> {
        let said = run(Command::new("df").args(["--output=avail", "-B1"]).arg(&self.mounted), CLIENT_DEADLINE)?.text();
        let free = said.lines().nth(1).and_then(|line| line.trim().parse().ok());
        free.ok_or_else(|| Fault::Failed(format!("df says: {said}")))
    }

    /// Remounts the file system. No file on it may be open.
    pub fn remount(&self) -> Result<(), Fault> {
        run(Command::new("umount").arg(&self.mounted), CLIENT_DEADLINE)?;
        self.mount()
    }
}

fn needs_root() -> Result<(), Fault> {
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    Err(Fault::Skipped("only root may mount a file system".to_owned()))
}

/// A size-limited tmpfs.
pub struct Memory {
    /// The mount point.
    pub mounted: PathBuf,
}

impl Memory {
    /// Mounts a tmpfs of `mib` MiB.
    pub fn new(folder: &Path, name: &str, mib: u64) -> Result<Memory, Fault> {
        needs_root()?;
        let mounted = folder.join(name);
        std::fs::create_dir_all(&mounted).during(mounted.display())?;
        let size = format!("size={mib}m");
        run(Command::new("mount").args(["-t", "tmpfs", "-o", &size, "tmpfs"]).arg(&mounted), CLIENT_DEADLINE)
            .map_err(skip)?;
        Ok(Memory { mounted })
    }

    /// Changes the size limit.
    pub fn resize(&self, mib: u64) -> Result<(), Fault> {
        let options = format!("remount,size={mib}m");
        run(Command::new("mount").args(["-o", &options]).arg(&self.mounted), CLIENT_DEADLINE).map(|_| ())
    }
}

impl Drop for Memory {
    fn drop(&mut self) {
        drop(run(Command::new("umount").arg("-l").arg(&self.mounted), CLIENT_DEADLINE));
        drop(std::fs::remove_dir(&self.mounted));
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Unmount lazily, because a process of a failed scenario may still have a file open.
        drop(run(Command::new("umount").arg("-l").arg(&self.mounted), CLIENT_DEADLINE));
        drop(std::fs::remove_file(&self.image));
        drop(std::fs::remove_dir(&self.mounted));
    }
}

/// Returns the image path, in `/dev/shm` if available, so that the machine's disk neither slows the test nor wears out.
/// What a power loss destroys is determined above the image, in the page cache and journal of the mounted file system.
fn image(folder: &Path, name: &str) -> PathBuf {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() {
        return memory.join(format!("crash-{}-{name}.img", std::process::id()));
    }
    folder.join(format!("{name}.img"))
}

/// Turns a failure to mount into a skip, because it is not the node's fault.
fn skip(fault: Fault) -> Fault {
    match fault {
        Fault::Failed(why) => Fault::Skipped(format!("no file system can be made and mounted here: {why}")),
        skipped @ Fault::Skipped(_) => skipped,
    }
}
