//! Directories that sluice writes to: their file system, free space, and direct I/O.

use std::collections::BTreeMap;
use std::path::Path;

use sluice_base::units::{quoted_path, size_text};
use sluice_runtime::config::Bytes;

use super::{Report, Rule, advice};
use crate::doctor::host::Directory;
use crate::needs;
use crate::needs::verdict::{self, Disk, DiskNeed, DiskSpace};

const FILE_SYSTEM: Rule = Rule {
    id: "disk.file_system",
    why: "sluice preallocates segments, bypasses the page cache, and makes data durable. ext4 and xfs support all this; network file systems can block or refuse it",
};
const SPACE: Rule = Rule {
    id: "disk.space",
    why: "each store preallocates two segments at the start. Retention deletes complete segments, and also deletes if free space is below free_min",
};
const DIRECT: Rule = Rule {
    id: "disk.direct",
    why: "blocks are multiples of 4 KiB. A device that needs larger ones refuses them. Without direct I/O, the page cache decides when the disk is busy",
};
const SHARED_MEMORY: Rule = Rule {
    id: "disk.shared_memory",
    why: "a ring is a file in memory. If the file system is full, the writing process is killed (SIGBUS)",
};

pub(super) const RULES: &[&Rule] = &[&FILE_SYSTEM, &SPACE, &DIRECT, &SHARED_MEMORY];

const GOOD: [&str; 2] = ["ext4", "xfs"];
const NETWORK: [&str; 12] =
    ["nfs", "nfs4", "cifs", "smb3", "9p", "ceph", "glusterfs", "fuse.glusterfs", "fuse.sshfs", "lustre", "gpfs", "afs"];
const MEMORY: [&str; 2] = ["tmpfs", "hugetlbfs"];
/// Blocks and their buffers are multiples of this.
const ALIGN_BYTES: u32 = 4_096;

pub(super) fn judge(report: &mut Report<'_>) {
    let Some(config) = report.config else { return };
    let host = report.host;
    // The stores come first in the list.
    for (index, need) in verdict::disks(config).iter().enumerate() {
        let Some(directory) = host.directories.get(need.directory) else { continue };
        file_system(report, &need.section, need.directory, directory);
        space(report, directory, need);
        if let Some(store) = config.stores.get(index) {
            direct(report, &need.section, directory, store.direct);
        }
    }
    // Rings in one directory share its space.
    let mut rings: BTreeMap<&Path, (Vec<String>, u64)> = BTreeMap::new();
    let all = needs::rings(config);
    for ring in &all {
        let (keys, needed) = rings.entry(ring.directory()).or_default();
        keys.push(ring.key.trim_end_matches(": publish").to_owned());
        *needed = needed.saturating_add(ring.bytes);
    }
    for (path, (keys, needed)) in rings {
        let Some(directory) = host.directories.get(path) else { continue };
        shared_memory(report, &keys.join(", "), directory, needed);
    }
}

fn file_system(report: &mut Report<'_>, key: &str, path: &Path, directory: &Directory) {
    let at = shown(path, directory);
    let Some(kind) = report.known(&FILE_SYSTEM, key, "its file system", &directory.kind) else { return };
    if NETWORK.contains(&kind.as_str()) || kind.starts_with("fuse.") {
        let seen = format!("{at}: {kind}, a network file system");
        report.fail(&FILE_SYSTEM, key, seen, "findmnt -t ext4,xfs   # lists local file systems; use one of them");
    } else if MEMORY.contains(&kind.as_str()) {
        let remedy = report.set("put it on a disk with ext4 or xfs");
        report.warn(&FILE_SYSTEM, key, format!("{at}: {kind}: a reboot deletes the data"), remedy);
    } else if GOOD.contains(&kind.as_str()) {
        report.ok(&FILE_SYSTEM, key, format!("{at}: {kind}"));
    } else {
        let seen = format!("{at}: {kind}: not tested with sluice; ext4 and xfs are");
        let command = format!("findmnt -T {}   # move the data to ext4 or xfs", directory.existing.display());
        report.warn(&FILE_SYSTEM, key, seen, command);
    }
}

/// The path, and the part of it that exists.
fn shown(path: &Path, directory: &Directory) -> String {
    if directory.existing.ends_with(path) || directory.existing.as_path() == path {
        path.display().to_string()
    } else {
        format!("{} (does not exist yet; in {})", path.display(), directory.existing.display())
    }
}

fn space(report: &mut Report<'_>, directory: &Directory, wanted: &DiskNeed<'_>) {
    let key = wanted.section.as_str();
    let Some(free) = report.known(&SPACE, key, "free space", &directory.available_bytes).copied() else { return };
    let Some(total) = report.known(&SPACE, key, "its size", &directory.total_bytes).copied() else { return };
    let seen = format!("{} free of {}", size_text(free), size_text(total));
    let two = wanted.segment.saturating_mul(2);
    let verdict = verdict::disk(wanted, DiskSpace { free, total, own: directory.stored_bytes });
    if let Disk::Short { missing } = verdict {
        let why = match wanted.free_min {
            0 => format!("two segments need {}", size_text(two)),
            free_min => format!("two segments and free_min need {} + {}", size_text(two), size_text(free_min)),
        };
        let limits = if wanted.free_min == 0 { "" } else { " or free_min" };
        let remedy = advice(format!(
            "delete {} of files in the file system of {}, or lower {}{limits} in {}",
            size_text(missing),
            directory.existing.display(),
            wanted.segment_key,
            report.path
        ));
        report.fail(&SPACE, key, format!("{seen}; {why}"), remedy);
    } else if let Disk::LimitTooHigh { room } = verdict {
        let seen =
            format!("{seen}; {} ({}) with two segments and 5 % needs more", wanted.keep_key, size_text(wanted.keep));
        // The user copies this value, so it is rounded down, to at least ten of its unit.
        let unit = 1_024_u64.pow((room / 10).max(1).ilog(1_024));
        let limit = Bytes(room / unit * unit);
        // A limit must have space for at least two segments.
        let remedy = match room >= two {
            true => report.set(format!("lower {} to {limit} or less", wanted.keep_key)),
            false => report.set(format!("lower {} and {}", wanted.segment_key, wanted.keep_key)),
        };
        report.fail(&SPACE, key, seen, remedy);
    } else if wanted.keep == 0 && wanted.free_min == 0 {
        unbounded(report, key, &seen, wanted);
    } else {
        report.ok(&SPACE, key, seen);
    }
}

/// There is no limit in bytes. Ledgers can have a limit for their number.
fn unbounded(report: &mut Report<'_>, key: &str, seen: &str, wanted: &DiskNeed<'_>) {
    if let Some(count) = wanted.kept_max {
        return report.ok(
            &SPACE,
            key,
            format!("{seen}; the limit is retention = {count} ledgers; retention_bytes is not set"),
        );
    }

    let [one, other] = wanted.limit_keys;
    let remedy = report.set(format!("set {one} or {other}"));
    report.warn(&SPACE, key, format!("{seen}; the store has no limit: neither {one} nor {other} is set"), remedy);
}

fn direct(report: &mut Report<'_>, key: &str, directory: &Directory, wanted: bool) {
    if !wanted {
        return report.ok(&DIRECT, key, "direct = false in the configuration: writes use the page cache");
    }
    if directory.kind.as_deref() == Ok("tmpfs") {
        let remedy = report.set("put it on a disk, or set direct = false");
        return report.warn(&DIRECT, key, "tmpfs has no direct I/O: blocks stay in memory", remedy);
    }
    let align = &directory.direct_align_bytes;
    let Some(align) = report.known(&DIRECT, key, "the alignment that direct I/O needs", align).copied() else { return };
    if align > ALIGN_BYTES {
        let seen = format!("direct I/O needs an alignment of {align} bytes, but blocks have {ALIGN_BYTES}");
        let remedy = report.set("set direct = false, or use a device with blocks of 4 KiB or less");
        report.fail(&DIRECT, key, seen, remedy);
    } else {
        report.ok(&DIRECT, key, format!("direct I/O, aligned to {align} bytes"));
    }
}

fn shared_memory(report: &mut Report<'_>, key: &str, directory: &Directory, needed: u64) {
    let Some(free) = report.known(&SHARED_MEMORY, key, "free space", &directory.available_bytes).copied() else {
        return;
    };
    let at = directory.existing.display();
    // A new ring replaces an old one.
    let ours = directory.ring_bytes;
    let (missing, free) = (verdict::rings_lack(needed, free, ours), free.saturating_add(ours));
    let there = if ours > 0 { " (with the space of its old rings)" } else { "" };
    let seen = format!("its rings need {}, {} free in {at}{there}", size_text(needed), size_text(free));
    if let Some(missing) = missing {
        let size = directory.total_bytes.unwrap_or(0).saturating_add(missing);
        report.fail(
            &SHARED_MEMORY,
            key,
            seen,
            format!("mount -o remount,size={size} {}   # add this to /etc/fstab too", quoted_path(&directory.existing)),
        );
    } else {
        report.ok(&SHARED_MEMORY, key, seen);
    }
}
