//! File systems in files, for tests that need a real one.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::netns::command;
use crate::support::skip;

/// A file system that is mounted only for this thread and its children.
pub struct LoopDisk(pub PathBuf);

/// Stops all writes until it is dropped.
pub struct Frozen<'a>(&'a LoopDisk);

impl LoopDisk {
    /// Its image is the file `AT.image`. `None` if the test is skipped.
    pub fn ext4(at: &Path, size: &str) -> Option<LoopDisk> {
        let image = at.with_extension("image");
        command("mkfs.ext4", &format!("-q {} {size}", image.display()));
        LoopDisk::mount(&image, at)
    }

    /// `None` if the test is skipped.
    pub fn mount(image: &Path, at: &Path) -> Option<LoopDisk> {
        if !Path::new("/dev/loop-control").exists() {
            skip("it needs loop devices", false);
            return None;
        }

        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).expect("a mount namespace for this thread");
        command("mount", "--make-rprivate /");
        fs::create_dir_all(at).expect("writable");
        command("mount", &format!("-o loop {} {}", image.display(), at.display()));
        Some(LoopDisk(at.into()))
    }

    pub fn freeze(&self) -> Frozen<'_> {
        command("fsfreeze", &format!("--freeze {}", self.0.display()));
        Frozen(self)
    }
}

impl Drop for Frozen<'_> {
    fn drop(&mut self) {
        let _ = Command::new("fsfreeze").arg("--unfreeze").arg(&self.0.0).status();
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}
