//! One feed of 48 groups on two cores against one core: `cargo xtask bench figures two-cores`.
//!
//! The layouts take turns, and the time is elapsed time. The kernel's workers use the CPUs of the cores, so one core gets no help from a
//! second CPU. Two separate feeds of 24 groups share nothing at all. So they show what the host's second CPU can give.

use std::sync::Arc;

use sluice::internal::sys::process::cpu;

use super::capture::{Layout, Rig, frames};
use super::traffic::{Template, templates};
use super::{Medium, is_test};

pub const NAME: &str = "two-cores";
const TURNS: usize = 150;

pub fn measure() {
    if cpu::allowed().len() < 2 {
        return eprintln!("{NAME} needs two CPUs");
    }
    let templates: Arc<[Template]> = templates().into();
    let rig = |cores, free_cpus, groups| {
        Rig::new(&templates, Layout { cores, free_cpus, sides: 2, groups, store: Some(Medium::Disk) })
    };
    // Each with its number of cores.
    let mut layouts = [(1, vec![rig(1, 0, 48)]), (2, vec![rig(2, 0, 48)]), (2, vec![rig(1, 0, 24), rig(1, 1, 24)])];
    let mut times: [Vec<f64>; 3] = Default::default();
    for turn in 0..if is_test() { 1 } else { TURNS } {
        for at in [turn % 3, (turn + 1) % 3, (turn + 2) % 3] {
            let (cores, rigs) = &mut layouts[at];
            times[at].push(Rig::run(rigs, 1).elapsed.as_nanos() as f64 / f64::from(*cores * frames()));
        }
    }
    layouts.into_iter().flat_map(|(_, rigs)| rigs).for_each(Rig::finish);
    let [one, parts, feeds] = &times;
    let gain = |two: &[f64]| one.iter().zip(two).map(|(one, two)| one / two).collect::<Vec<_>>();
    for (name, unit, samples) in [
        ("one_core", "ns", one),
        ("two_cores", "ns", parts),
        ("gain", "x", &gain(parts)),
        ("gain_of_two_feeds", "x", &gain(feeds)),
    ] {
        println!("figure {}", serde_json::json!({"name": format!("{NAME}/{name}"), "unit": unit, "samples": samples}));
    }
}
