//! Memory for buffers: free memory, the limit for locked memory, huge pages, swap.

use sluice_base::units::{quoted, size_text};
use sluice_runtime::config::Through;

use super::{Report, Rule};
use crate::doctor::host::SharedTransparent;
use crate::needs::verdict::{self, Locking, Memory};
use crate::needs::{self, Kind};

const ROOM: Rule = Rule {
    id: "memory.room",
    why: "sluice allocates its buffers at the start. Without enough memory the start fails, or the process is killed later",
};
const HUGE: Rule = Rule {
    id: "memory.huge_pages",
    why: "with pages of 4 KiB, each captured frame costs more time. Without enough huge pages, a queue uses small ones, but a ring that requires them does not start",
};
const MEMLOCK: Rule = Rule {
    id: "memory.memlock",
    why: "the kernel must lock the memory of captures and stores: above the limit the start fails with ENOBUFS or ENOMEM. process.lock_memory locks the rest, up to the limit",
};
const TRANSPARENT: Rule = Rule {
    id: "memory.thp",
    why: "with \"madvise\" only programs that ask for huge pages get them. With \"always\" all programs do, and this causes pauses",
};
const SWAP: Rule =
    Rule { id: "memory.swap", why: "memory that is not locked can be swapped out. Then a core waits for a disk" };

pub(super) const RULES: &[&Rule] = &[&ROOM, &HUGE, &MEMLOCK, &TRANSPARENT, &SWAP];

const HUGE_PAGE_BYTES: u64 = 2 << 20;

pub(super) fn judge(report: &mut Report<'_>) {
    room(report);
    huge_pages(report);
    memlock(report);
    transparent(report);
    swap(report);
}

fn room(report: &mut Report<'_>) {
    let host = report.host;
    let Some(available) = report.known(&ROOM, "", "MemAvailable", &host.memory.available_bytes).copied() else {
        return;
    };
    let quotas = host.kernel.quotas;
    let has = match quotas.free_bytes.filter(|free| *free < available) {
        Some(free) => format!("{} available below the memory limit of {}", size_text(free), report.process()),
        None => format!("{} available", size_text(available)),
    };
    let Some(config) = report.config else {
        return report.ok(&ROOM, "", has);
    };
    let rows = needs::memory(config, &report.links());
    let (needed, most) = (needs::total(&rows, Kind::is_at_start), needs::total(&rows, |_| true));
    let seen =
        format!("sluice needs {} before the first packet, {} at most; {has}", size_text(needed), size_text(most));
    let look = format!("sluice run {} --explain   # shows the use of the memory", quoted(report.path));
    match verdict::memory(needed, available).max(quotas.memory(needed)) {
        Memory::Short => report.fail(&ROOM, "", seen, look),
        Memory::Tight => report.warn(&ROOM, "", seen, look),
        Memory::Fits => report.ok(&ROOM, "", seen),
    }
}

/// Whether this setting gives the frames huge pages, with none reserved.
///
/// The frames are shared anonymous memory. xsk-rs fills them as it maps them, so "advise" comes too late. "within_size" gives only
/// huge pages that lie fully within the mapping (Linux, Documentation/admin-guide/mm/transhuge.rst). So the frames take the same
/// bytes of `MemAvailable` as with small pages, and the sums of [`room`] hold.
fn covers_frames(setting: &SharedTransparent) -> bool {
    ["within_size", "always", "force"].contains(&setting.chosen.as_str())
}

/// Judges the frames that no reserved pages hold. Returns whether that gave a finding.
fn unreserved_frames(report: &mut Report<'_>) -> bool {
    let setting = report.host.kernel.shared_transparent.as_ref();
    let mut interfaces = report.interfaces.clone();
    interfaces.retain(|interface| interface.section.through == Through::AfXdp);

    if let Some(setting) = setting.filter(|setting| covers_frames(setting) && !interfaces.is_empty()) {
        report.ok(&HUGE, "", format!("shmem_enabled is \"{}\", so the frames need no reserved pages", setting.chosen));
        return true;
    }

    interfaces.retain(|interface| !interface.section.huge_pages);
    if interfaces.is_empty() {
        return false;
    }

    if let Some(SharedTransparent { file, chosen }) = setting {
        let name = file.rsplit("transparent_hugepage/").next().unwrap_or(file);
        let seen = format!("{name} is \"{chosen}\", so the frames get pages of 4 KiB");
        report.warn(&HUGE, "", seen, format!("echo within_size > /{file}   # or sluice-tune apply"));
        return true;
    }

    for interface in &interfaces {
        let seen = "this host does not report shmem_enabled, so the frames may get pages of 4 KiB";
        let remedy = report.set(format_args!(
            "set huge_pages = true in [[interface]] \"{}\"; the doctor then shows how many pages to reserve",
            interface.section.name
        ));
        report.warn(&HUGE, interface.name(), seen, remedy);
    }
    true
}

fn huge_pages(report: &mut Report<'_>) {
    let host = report.host;
    let Some(config) = report.config else { return };
    let has_finding = unreserved_frames(report);

    // A queue that finds too few reserved pages maps ordinary shared memory.
    let are_frames_covered = host.kernel.shared_transparent.as_ref().is_some_and(covers_frames);
    let links = report.links();
    let umem: u64 = report
        .interfaces
        .iter()
        .filter(|interface| interface.section.huge_pages && !are_frames_covered)
        .map(|interface| {
            links.sum(config, &interface.section, |queue| links.umem_bytes(queue).div_ceil(HUGE_PAGE_BYTES))
        })
        .fold(0, u64::saturating_add);
    let demanded: u64 = config
        .feeds
        .iter()
        .filter(|feed| feed.publish.is_some() && feed.publish_huge_pages)
        .map(|feed| needs::published_bytes(feed).div_ceil(HUGE_PAGE_BYTES))
        .sum();
    let needed = umem + demanded;
    if needed == 0 {
        if !has_finding {
            report.ok(&HUGE, "", "the configuration does not use them");
        }
        return;
    }
    let Some(free) = report.known(&HUGE, "", "huge pages of 2 MiB", &host.memory.huge_pages_free).copied() else {
        return;
    };
    let all = host.memory.huge_pages.unwrap_or(free);
    let seen = format!("the configuration needs {needed} pages of 2 MiB; {free} of {all} are free");
    let command =
        format!("sysctl -w vm.nr_hugepages={}   # add this to /etc/sysctl.d too", all - free.min(all) + needed);
    match (free >= needed, free >= demanded) {
        (true, _) => report.ok(&HUGE, "", seen),
        (false, true) => report.warn(&HUGE, "", seen, command),
        (false, false) => report.fail(&HUGE, "", format!("{seen}; publish_huge_pages requires {demanded}"), command),
    }
}

fn memlock(report: &mut Report<'_>) {
    let host = report.host;
    let limit = &host.process.locked_bytes;
    let Some(limit) = report.known(&MEMLOCK, "", "the limit of locked memory", limit).copied() else { return };
    let lockable = verdict::lockable(limit.hard, host.process.capabilities.unwrap_or(0));
    let (needed, pinned) = match report.config {
        None => {
            let umem =
                report.interfaces.iter().map(|interface| report.umem_bytes(interface)).fold(0, u64::saturating_add);
            (umem, umem)
        }
        Some(config) => {
            let rows = needs::memory(config, &report.links());
            (needs::locked(config, &rows), needs::total(&rows, |kind| kind == Kind::Locked))
        }
    };
    // The process raises its soft limit to the hard limit.
    let allowed = if limit.hard == u64::MAX { "no limit".into() } else { size_text(limit.hard) };
    let place = if report.is_service { "of sluice.service" } else { "here" };
    let seen = format!(
        "sluice locks {}, and {} of it must be locked; limit {place}: {allowed}",
        size_text(needed),
        size_text(pinned)
    );
    let command = match report.is_service {
        true => "systemctl edit sluice.service   # [Service] LimitMEMLOCK=infinity",
        false => {
            "sudo prlimit --pid $$ --memlock=unlimited   # for this shell; sluice.service has LimitMEMLOCK=infinity"
        }
    };
    let Some(config) = report.config else {
        return match needed <= lockable {
            true => report.ok(&MEMLOCK, "", seen),
            false => report.warn(&MEMLOCK, "", format!("{seen}: the start fails"), command),
        };
    };
    match verdict::locking(config, pinned, needed, lockable) {
        Locking::Fits if lockable > limit.hard => {
            report.ok(&MEMLOCK, "", format!("{seen} (its capabilities lift the limit)"))
        }
        Locking::Fits => report.ok(&MEMLOCK, "", seen),
        Locking::RestCanSwap => report.warn(&MEMLOCK, "", format!("{seen}: the rest can be swapped out"), command),
        Locking::SlowWrites => {
            report.warn(&MEMLOCK, "", format!("{seen}: each write of a store costs more CPU time"), command)
        }
        Locking::StartFails => report.fail(&MEMLOCK, "", format!("{seen}: the start fails"), command),
    }
}

fn transparent(report: &mut Report<'_>) {
    let host = report.host;
    let absent = "this kernel does not have it";
    let chosen = &host.memory.transparent;
    let Some(chosen) = report.known_or(&TRANSPARENT, "", "transparent_hugepage", chosen, absent) else { return };
    match chosen.as_str() {
        "madvise" => report.ok(&TRANSPARENT, "", "\"madvise\""),
        other => {
            let command = "echo madvise > /sys/kernel/mm/transparent_hugepage/enabled   # or sluice-tune apply";
            report.warn(&TRANSPARENT, "", format!("\"{other}\""), command);
        }
    }
}

fn swap(report: &mut Report<'_>) {
    let host = report.host;
    let Some(swaps) = report.known_or(&SWAP, "", "/proc/swaps", &host.memory.swaps, "this kernel does not have it")
    else {
        return;
    };
    if swaps.is_empty() {
        report.ok(&SWAP, "", "no swap");
    } else {
        let command = format!("swapoff {}   # remove it from /etc/fstab too", swaps.join(" "));
        report.warn(&SWAP, "", format!("swap on {}", swaps.join(", ")), command);
    }
}
