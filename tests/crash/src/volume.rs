//! A dedicated file system for a node: ext4 on a loop device, for simulating power loss or a full disk.
//!
//! This needs root and loop devices; without them, the scenarios that use it are skipped. The file system is unmounted
//! on drop.

use crate::native_helpers;
use conformance::error::{ErrorContext, TestError};
use conformance::process::{CLIENT_DEADLINE, run};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

const FILLER_FILE: &str = "filler";

/// The environment variable that is set once the harness has its own mount namespace.
const OWN_NAMESPACE_VARIABLE: &str = "THALWEG_CRASH_MOUNT_NAMESPACE";

/// Restarts the harness in a mount namespace of its own. Returns only if it already has one, or may not create one.
///
/// A container that starts on this machine copies all mounts that it can see. Its copy would keep a volume mounted
/// after a power loss, and the remounted volume would still fail every read.
pub fn enter_own_mount_namespace() -> Result<(), TestError> {
    if std::env::var_os(OWN_NAMESPACE_VARIABLE).is_some() {
        return Ok(());
    }

    // Mounting requires the same privilege, so the scenarios that need a volume report why they are skipped.
    let probe = run(
        Command::new("unshare").args(["--mount", "true"]),
        CLIENT_DEADLINE,
    );
    if probe.is_err() {
        return Ok(());
    }

    let harness = std::env::current_exe().context("the harness's path")?;
    let error = Command::new("unshare")
        .arg("--mount")
        .arg(harness)
        .args(std::env::args_os().skip(1))
        .env(OWN_NAMESPACE_VARIABLE, "1")
        .exec();
    Err(error).context("unshare")
}

/// The effect of a power loss on the ext4 journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PowerLossMode {
    /// The current journal transaction is written to disk before the power loss, so file names and sizes may survive
    /// without the files' data.
    JournalKept,
    /// The running journal transaction is lost.
    JournalLost,
}

/// A mounted file system.
pub struct Volume {
    image: PathBuf,
    mount_options: String,
    /// The mount point.
    pub mount_point: PathBuf,
}

impl Volume {
    /// Creates an ext4 file system of `mib` MiB and mounts it in `dir` with the given options.
    pub fn ext4(dir: &Path, name: &str, mib: u64, options: &str) -> Result<Volume, TestError> {
        Volume::from_image(disk_image_path(dir, name), dir, name, mib, options)
    }

    /// Like [`Volume::ext4`], but creates the disk image at the path `image`. The image may be larger than the file
    /// system that stores it.
    pub fn from_image(
        image: PathBuf,
        dir: &Path,
        name: &str,
        mib: u64,
        options: &str,
    ) -> Result<Volume, TestError> {
        require_root()?;
        let file = std::fs::File::create(&image).context(image.display())?;
        file.set_len(mib << 20).context(image.display())?;
        let mut command = Command::new("mkfs.ext4");
        command
            .args(["-q", "-F", "-m", "0", "-J", "size=4"])
            .arg(&image);
        run(&mut command, CLIENT_DEADLINE).map_err(mount_failure_to_skip)?;
        let mount_point = dir.join(name);
        std::fs::create_dir_all(&mount_point).context(mount_point.display())?;
        let volume = Volume {
            image,
            mount_options: format!("loop{options}"),
            mount_point,
        };
        volume.mount().map_err(mount_failure_to_skip)?;
        Ok(volume)
    }

    fn mount(&self) -> Result<(), TestError> {
        let mut command = Command::new("mount");
        command
            .args(["-o", &self.mount_options])
            .arg(&self.image)
            .arg(&self.mount_point);
        run(&mut command, CLIENT_DEADLINE).map(|_| ())
    }

    /// Writes back the given file ranges (path, offset, length), then simulates a power loss.
    pub fn cut_power(
        &self,
        mode: PowerLossMode,
        written_back: &[(PathBuf, u64, u64)],
    ) -> Result<(), TestError> {
        let mut command = Command::new(native_helpers::power_loss_binary()?);
        command
            .arg(&self.mount_point)
            .arg(if mode == PowerLossMode::JournalKept {
                "1"
            } else {
                "2"
            });
        for (path, offset, len) in written_back {
            command
                .arg(path)
                .arg(offset.to_string())
                .arg(len.to_string());
        }
        run(&mut command, CLIENT_DEADLINE).map(|_| ())
    }

    /// Returns the free space in bytes.
    pub fn free_bytes(&self) -> Result<u64, TestError> {
        let output = run(
            Command::new("df")
                .args(["--output=avail", "-B1"])
                .arg(&self.mount_point),
            CLIENT_DEADLINE,
        )?
        .stdout_text();
        let free = output
            .lines()
            .nth(1)
            .and_then(|line| line.trim().parse().ok());
        free.ok_or_else(|| TestError::Failed(format!("unexpected df output: {output}")))
    }

    /// Creates a file that leaves only `free_mib` MiB free.
    pub fn fill(&self, free_mib: u64) -> Result<(), TestError> {
        let bytes = self
            .free_bytes()?
            .saturating_sub(free_mib << 20)
            .to_string();
        let mut command = Command::new("fallocate");
        run(
            command
                .args(["-l", &bytes])
                .arg(self.mount_point.join(FILLER_FILE)),
            CLIENT_DEADLINE,
        )
        .map(drop)
    }

    /// Frees the space that [`Volume::fill`] took.
    pub fn remove_filler(&self) -> Result<(), TestError> {
        std::fs::remove_file(self.mount_point.join(FILLER_FILE)).context(FILLER_FILE)
    }

    /// Blocks every write to the file system until [`Volume::thaw`] is called.
    pub fn freeze(&self) -> Result<(), TestError> {
        run(
            Command::new("fsfreeze")
                .arg("--freeze")
                .arg(&self.mount_point),
            CLIENT_DEADLINE,
        )
        .map(drop)
    }

    /// Resumes the writes that [`Volume::freeze`] blocked.
    pub fn thaw(&self) -> Result<(), TestError> {
        run(
            Command::new("fsfreeze")
                .arg("--unfreeze")
                .arg(&self.mount_point),
            CLIENT_DEADLINE,
        )
        .map(drop)
    }

    /// Remounts the file system. No file on it may be open.
    pub fn remount(&self) -> Result<(), TestError> {
        run(
            Command::new("umount").arg(&self.mount_point),
            CLIENT_DEADLINE,
        )?;
        self.mount()
    }
}

fn require_root() -> Result<(), TestError> {
    if rustix::process::geteuid().is_root() {
        return Ok(());
    }
    Err(TestError::Skipped(
        "mounting a file system requires root".to_owned(),
    ))
}

/// A size-limited tmpfs.
pub struct Tmpfs {
    /// The mount point.
    pub mount_point: PathBuf,
}

impl Tmpfs {
    /// Mounts a tmpfs of `mib` MiB.
    pub fn new(dir: &Path, name: &str, mib: u64) -> Result<Tmpfs, TestError> {
        require_root()?;
        let mount_point = dir.join(name);
        std::fs::create_dir_all(&mount_point).context(mount_point.display())?;
        let size = format!("size={mib}m");
        run(
            Command::new("mount")
                .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
                .arg(&mount_point),
            CLIENT_DEADLINE,
        )
        .map_err(mount_failure_to_skip)?;
        Ok(Tmpfs { mount_point })
    }

    /// Changes the size limit.
    pub fn resize(&self, mib: u64) -> Result<(), TestError> {
        let options = format!("remount,size={mib}m");
        run(
            Command::new("mount")
                .args(["-o", &options])
                .arg(&self.mount_point),
            CLIENT_DEADLINE,
        )
        .map(|_| ())
    }
}

impl Drop for Tmpfs {
    fn drop(&mut self) {
        drop(run(
            Command::new("umount").arg("-l").arg(&self.mount_point),
            CLIENT_DEADLINE,
        ));
        drop(std::fs::remove_dir(&self.mount_point));
    }
}

impl Drop for Volume {
    fn drop(&mut self) {
        // Unmount lazily, because a process of a failed scenario may still have a file open.
        drop(run(
            Command::new("umount").arg("-l").arg(&self.mount_point),
            CLIENT_DEADLINE,
        ));
        drop(std::fs::remove_file(&self.image));
        drop(std::fs::remove_dir(&self.mount_point));
    }
}

/// Returns the path for a disk image. Uses `/dev/shm` if available, so that the test neither waits for the machine's
/// disk nor wears it out.
///
/// Keeping the image in memory does not weaken the test. A simulated power loss leaves the image alone, and discards
/// data in the page cache and journal of the file system that is mounted from it.
fn disk_image_path(dir: &Path, name: &str) -> PathBuf {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() {
        return memory.join(format!("crash-{}-{name}.img", std::process::id()));
    }
    dir.join(format!("{name}.img"))
}

/// Turns a failure to mount into a skip, because it is not the node's fault.
fn mount_failure_to_skip(error: TestError) -> TestError {
    match error {
        TestError::Failed(reason) => TestError::Skipped(format!(
            "cannot create and mount a file system on this machine: {reason}"
        )),
        skipped @ TestError::Skipped(_) => skipped,
    }
}
