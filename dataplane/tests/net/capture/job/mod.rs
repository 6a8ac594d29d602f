//! The whole capture job on veth pairs: `sluice run` from the wire to the store, with what can happen to it.
//!
//! Assertions are identities, contents and order, not zero loss and not speed: the machine may be busy.

mod disk;
mod links;
mod readers;
mod stop;
mod traffic;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use serde_json::Value;
use sluice::internal::sys::clock;
use sluice::internal::sys::net::interface::Interface;

use crate::appliance::{
    Config, Publisher, Run, check_sent, check_store, done, emitted, get, number, output, queues, read_rows, set,
    stored, streams, workspace,
};
use crate::support::netns;
use crate::support::netns::{Raw, Veth, command};
use crate::support::wait::until;

fn sides<const N: usize>(veths: [&Veth; N]) -> Vec<&str> {
    veths.into_iter().map(|veth| veth.inside.as_str()).collect()
}

/// A file system of its own, seen by this thread and what it starts alone. Dropped, it is gone, so that its directory can go too.
pub struct SmallDisk(Vec<PathBuf>);

impl SmallDisk {
    pub fn new(at: &Path, mib: u32) -> SmallDisk {
        nix::sched::unshare(nix::sched::CloneFlags::CLONE_NEWNS).expect("a mount namespace for this thread");
        command("mount", "--make-rprivate /");
        command("mount", &format!("-t tmpfs -o size={mib}m tmpfs {}", at.display()));
        SmallDisk(vec![at.into()])
    }

    /// Shows a directory of this file system, which is made, at another place too.
    pub fn also_at(&mut self, name: &str, at: &Path) {
        let inside = self.0[0].join(name);
        std::fs::create_dir(&inside).expect("room");
        command("mount", &format!("--bind {} {}", inside.display(), at.display()));
        self.0.push(at.into());
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        for at in self.0.iter().rev() {
            let _ = std::process::Command::new("umount").arg("--lazy").arg(at).status();
        }
    }
}
