//! Writes the manual's page of the drivers that were run.

use std::collections::BTreeMap;

use super::guest::Driver;
use super::parts::Kernel;
use super::plan::{self, COLUMNS, FILE, Trial};
use crate::shell;

pub const PATH: &str = "docs/reference/drivers.md";

/// A trial that has passed.
#[derive(Clone, serde::Serialize, serde::Deserialize)]
pub struct Passed {
    pub driver: String,
    pub kernel: String,
    pub trial: String,
    pub result: String,
}

/// The results of `--all`, by [`key`]. A run of some trials replaces only their results, so one failure does not cost a complete run.
pub type Results = BTreeMap<String, Option<Passed>>;

pub fn key(kernel: Kernel, driver: Driver, trial: &Trial) -> String {
    format!("{kernel:?} {} {}", driver.name(), trial.name)
}

/// Adds the results to those of the last complete run. Writes the page if every trial has passed. `file` is the capture's name.
pub fn update(file: &str, mut new: Results) -> Result<(), String> {
    let path = shell::target_folder().join("vm-results.json");
    let earlier = std::fs::read(&path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
    let mut results: Results = earlier.unwrap_or_default();
    results.append(&mut new);
    shell::write(&path, &serde_json::to_string_pretty(&results).map_err(|error| error.to_string())?)?;
    let boots = plan::all();
    let keys = boots.iter().flat_map(|boot| boot.trials.iter().map(|(driver, trial)| key(boot.kernel, *driver, trial)));
    match keys.map(|key| results.remove(&key).flatten()).collect::<Option<Vec<Passed>>>() {
        Some(passed) => {
            shell::write(&shell::root().join(PATH), &text(file, &passed))?;
            println!("vm: wrote {PATH}");
        }
        None => println!("vm: {PATH} stays as it is, because not every trial has passed"),
    }
    Ok(())
}

const START: &str = "\
# Drivers that were run

`cargo xtask vm --all` writes this page. It runs Linux's own drivers on NICs that QEMU emulates. **No hardware was tested.** The trials
show correctness, not speed. For other drivers [only the sources were read](../capture.md#choose-the-nic).

systemd starts sluice from its Debian package. Sides A and B arrive on two NICs, and each side lacks 2 % of the packets. The generated
frames have lengths up to the MTU. A trial passes only if the store has every sent message once, with the same bytes.

A cell shows the mode that the kernel reports. Debian's Linux 5.10 and 6.1 do not list their sockets, so there `copy` is sluice's report.

- **zero-copy:** the NIC writes into sluice's memory.
- **copy:** the driver runs the XDP program, and the kernel copies each frame.
- **generic:** the driver does not run the XDP program. This is the slowest mode.
- **refused:** sluice does not start, and gives the reason.
";

const END: &str = "
An emulated NIC cannot show steering rules, the NIC's timestamps, `nic_missed`, or zero-copy with several buffers for a frame.
At MTU 9,000 the emulated vmxnet3 needs LRO switched on while the MTU is set. Otherwise it drops frames above 3 KiB.
";

fn text(file: &str, passed: &[Passed]) -> String {
    let row = |cells: &[&str]| format!("| {} |\n", cells.join(" | "));
    let head = |cells: &[&str]| format!("\n{}{}", row(cells), row(&vec!["---"; cells.len()]));
    let names = COLUMNS.map(|trial| trial.name);
    let (mut columns, further): (Vec<&Passed>, Vec<&Passed>) =
        passed.iter().partition(|one| names.contains(&one.trial.as_str()));
    columns.sort_by_key(|one| passed.iter().position(|first| first.driver == one.driver));
    let file = format!("`{file}`");
    let titles = names.map(|name| if name == FILE.name { &file } else { name });
    let mut text = START.to_string() + &head(&[&["driver", "Linux"][..], &titles].concat());
    for cells in columns.chunks(COLUMNS.len()) {
        let results = cells.iter().map(|one| one.result.as_str());
        text += &row(&Vec::from_iter([cells[0].driver.as_str(), &cells[0].kernel].into_iter().chain(results)));
    }
    text += "\n## Further situations\n";
    text += &head(&["driver", "Linux", "situation", "result"]);
    text.extend(further.iter().map(|one| row(&[&one.driver, &one.kernel, &one.trial, &one.result])));
    text + END
}
