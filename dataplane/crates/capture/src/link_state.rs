//! The links of the captured interfaces: up or down, number of changes, and frames that the NIC dropped. The control thread writes these
//! numbers, the HTTP server reads them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock};

use serde_json::{Value, json};
use sluice_runtime::metrics::health_sign::{HealthReason, Sign, SignRule};
use sluice_runtime::metrics::table::{Metric, Sample, Source};

const UP: Metric =
    Metric::gauge("sluice_capture_link_up", &["interface"], "Whether the captured interface is up and has a link");
const CHANGES: Metric =
    Metric::counter("sluice_capture_link_changes", &["interface"], "Times that the interface went up or down");
/// No XDP program and no socket sees such a frame.
const MISSED: Metric = Metric::counter(
    "sluice_capture_nic_missed_frames",
    &["interface"],
    "Frames of any kind that the NIC dropped before the XDP program, because it had no buffer",
);
const LOST: Metric = Metric::gauge(
    "sluice_capture_interface_lost",
    &["interface"],
    "Whether a side is missing this interface: it is gone, or it is back and needs a restart",
);

/// Every metric of the links.
pub fn metrics() -> Vec<Metric> {
    vec![UP, CHANGES, MISSED, LOST]
}

/// The NIC's counter was not read yet.
const UNREAD: u64 = u64::MAX;

/// The growth of a NIC's counter since its first read.
struct Growth {
    grown: AtomicU64,
    /// The NIC's own counter at the last read.
    counted: AtomicU64,
}

impl Growth {
    fn new() -> Growth {
        Growth { grown: AtomicU64::new(0), counted: AtomicU64::new(UNREAD) }
    }

    /// Notes a reading, and returns its growth since the last one.
    fn step(&self, total: u64) -> u64 {
        match self.counted.swap(total, Ordering::Relaxed) {
            UNREAD => 0,
            // After a reset the driver counts from 0 again.
            before if before > total => total,
            before => total - before,
        }
    }

    fn add(&self, grown: u64) {
        self.grown.fetch_add(grown, Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.grown.load(Ordering::Relaxed)
    }
}

struct Link {
    interface: String,
    up: AtomicBool,
    changes: AtomicU64,
    /// Frames that the NIC dropped, because it had no buffer.
    missed: Growth,
    /// Frames that the NIC dropped for their length.
    too_long: Growth,
    /// Other frames that the NIC counts as errors.
    errors: Growth,
    /// Why the driver does not run the XDP program.
    generic_path: OnceLock<String>,
    /// The frames that its spare queues have got, and the warning for them.
    spare_use: Mutex<Option<(u64, String)>>,
}

/// Whether each interface of a side is lost, and the signs for that.
#[derive(Default)]
struct Lost {
    interfaces: BTreeMap<String, bool>,
    signs: Vec<Sign>,
}

/// The captured interfaces' links.
pub struct Links(Vec<Link>, Mutex<Lost>, Mutex<Vec<Sign>>);

impl Links {
    /// One item for each link: (interface as configured, up).
    pub fn new(interfaces: impl IntoIterator<Item = (String, bool)>) -> Links {
        let link = |(interface, up)| Link {
            interface,
            up: AtomicBool::new(up),
            changes: AtomicU64::new(0),
            missed: Growth::new(),
            too_long: Growth::new(),
            errors: Growth::new(),
            generic_path: OnceLock::new(),
            spare_use: Mutex::default(),
        };
        Links(interfaces.into_iter().map(link).collect(), Mutex::default(), Mutex::default())
    }

    /// Sets whether each interface of a side is lost, and the signs for that.
    pub fn set_lost(&self, interfaces: BTreeMap<String, bool>, signs: Vec<Sign>) {
        *self.lost() = Lost { interfaces, signs };
    }

    /// Sets the signs for the other programs that lose packets to the capture.
    pub fn set_other_programs(&self, signs: Vec<Sign>) {
        *self.other_programs() = signs;
    }

    fn other_programs(&self) -> MutexGuard<'_, Vec<Sign>> {
        self.2.lock().expect("no thread panics while it holds this lock")
    }

    fn lost(&self) -> MutexGuard<'_, Lost> {
        self.1.lock().expect("no thread panics while it holds this lock")
    }

    /// Whether an interface is captured and has a link.
    pub(super) fn is_up(&self, interface: &str) -> bool {
        self.0.iter().any(|link| link.interface == interface && link.up.load(Ordering::Relaxed))
    }

    /// Sets a link's state. Returns whether it has changed. Only one thread may call this.
    pub fn set(&self, interface: &str, up: bool) -> bool {
        let Some(link) = self.0.iter().find(|link| link.interface == interface) else { return false };
        let changed = link.up.swap(up, Ordering::Relaxed) != up;
        link.changes.fetch_add(u64::from(changed), Ordering::Relaxed);
        changed
    }

    /// Sets the NIC's own counter. The count starts at the first value, because attaching the XDP program loses frames too. Only one thread
    /// may call this.
    pub fn set_missed(&self, interface: &str, total: u64) {
        self.0
            .iter()
            .filter(|link| link.interface == interface)
            .for_each(|link| link.missed.add(link.missed.step(total)));
    }

    /// The same for the NIC's counters of bad frames. `errors` contains `too_long`, and each frame counts once.
    pub fn set_bad_frames(&self, interface: &str, too_long: u64, errors: u64) {
        let Some(link) = self.0.iter().find(|link| link.interface == interface) else { return };
        let too_long = link.too_long.step(too_long);
        link.too_long.add(too_long);
        link.errors.add(link.errors.step(errors).saturating_sub(too_long));
    }

    /// The frames that each NIC dropped since the start: for lack of a buffer, for their length, for other errors.
    pub(super) fn drops(&self) -> impl Iterator<Item = (&str, [u64; 3])> {
        self.0
            .iter()
            .map(|link| (link.interface.as_str(), [&link.missed, &link.too_long, &link.errors].map(Growth::get)))
    }

    /// Sets why the interface's driver does not run the XDP program. This does not change before the next start.
    pub fn set_generic_path(&self, interface: &str, why: &str) {
        if let Some(link) = self.0.iter().find(|link| link.interface == interface) {
            let _ = link.generic_path.set(why.into());
        }
    }

    /// Sets the frames that the interface's spare queues have got since the start. The health shows `warning` while they grow.
    pub fn set_spare_use(&self, interface: &str, frames: u64, warning: String) {
        if let Some(link) = self.0.iter().find(|link| link.interface == interface) {
            *link.spare_use.lock().expect("no thread panics while it holds this lock") = Some((frames, warning));
        }
    }

    /// Frames of any kind that the interface's NIC dropped since the start; 0 for a source that is no interface.
    pub fn missed(&self, interface: &str) -> u64 {
        let link = self.0.iter().find(|link| link.interface == interface);
        link.map_or(0, |link| link.missed.get())
    }
}

impl Source for Links {
    fn samples(&self, out: &mut Vec<Sample>) {
        out.extend(self.lost().interfaces.iter().map(|(name, lost)| LOST.sample(&[name], u8::from(*lost).into())));
        for link in &self.0 {
            let up = f64::from(u8::from(link.up.load(Ordering::Relaxed)));
            out.push(UP.sample(&[&link.interface], up));
            out.push(CHANGES.sample(&[&link.interface], link.changes.load(Ordering::Relaxed) as f64));
            out.push(MISSED.sample(&[&link.interface], link.missed.get() as f64));
        }
    }

    fn status(&self) -> (&'static str, Value) {
        let link = |link: &Link| {
            json!({
                "interface": link.interface, "up": link.up.load(Ordering::Relaxed),
                "changes": link.changes.load(Ordering::Relaxed), "missed": link.missed.get(),
                "generic_path": link.generic_path.get(),
            })
        };
        ("links", self.0.iter().map(link).collect())
    }

    fn health(&self, _now: i64, out: &mut Vec<Sign>) {
        out.extend_from_slice(&self.lost().signs);
        out.extend_from_slice(&self.other_programs());
        for link in &self.0 {
            if let Some((frames, what)) = &*link.spare_use.lock().expect("no thread panics while it holds this lock") {
                out.push(Sign::new(HealthReason::SpareQueue, SignRule::Grows(*frames), &link.interface, what));
            }
            if let Some(why) = link.generic_path.get() {
                let what = format!("{}: the kernel copies every frame (generic path): {why}", link.interface);
                out.push(Sign::new(HealthReason::GenericPath, SignRule::Holds, link.interface.clone(), what));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_counts() {
        let links = Links::new([("eth1".to_string(), true), ("eth2".to_string(), false)]);
        assert!(!links.set("eth1", true), "as before");
        assert!(links.set("eth1", false));
        assert!(!links.set("eth1", false), "told again");
        assert!(links.set("eth1", true));
        assert!(!links.set("eth3", true), "not captured");
        let mut samples = Vec::new();
        links.samples(&mut samples);
        let values: Vec<f64> = samples.iter().map(|sample| sample.value).collect();
        assert_eq!(values, [1.0, 2.0, 0.0, 0.0, 0.0, 0.0]);
    }

    #[test]
    fn the_nic_is_blamed_only_for_what_it_missed_since_the_first_look() {
        let links = Links::new([("eth1".to_string(), true)]);
        let missed = |total| {
            links.set_missed("eth1", total);
            links.status().1[0]["missed"].as_u64()
        };
        assert_eq!([missed(1_000), missed(1_000), missed(1_007)], [Some(0), Some(0), Some(7)]);
        assert_eq!([missed(0), missed(2)], [Some(7), Some(9)], "a driver that was reset counts from 0");
        assert_eq!((links.missed("eth1"), links.missed("files of deep")), (9, 0));
    }

    #[test]
    fn a_nic_in_the_generic_path_is_a_standing_sign() {
        let links = Links::new(["eth1", "eth2"].map(|interface| (interface.to_string(), true)));
        links.set_generic_path("eth2", "LRO is on");
        let mut signs = Vec::new();
        links.health(0, &mut signs);
        signs.retain(|sign| sign.reason == HealthReason::GenericPath);
        let [sign] = &signs[..] else { panic!("one sign: {signs:?}") };
        assert_eq!((sign.subject.as_str(), sign.shape), ("eth2", SignRule::Holds));
        assert!(sign.what.ends_with("(generic path): LRO is on"), "{}", sign.what);
    }
}
