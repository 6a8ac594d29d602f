//! The examples in Python of the second release, with today's wheel. They are the code blocks of its pages.

use std::path::Path;

use crate::release::earlier::{self, Feed, MESSAGES};
use crate::shell;

/// The pages import these once.
const IMPORTS: &str = "import numpy as np\nimport sluice\n";

pub fn examples(release: &Path, programs: &Path) -> Result<(), String> {
    let feed = Feed::record(shell::target_folder().join("python/released"))?;
    let (program, python) = (crate::docs::binary()?, programs.join("python"));
    for side in ["a", "b"] {
        let capture = format!("{side}.pcap");
        let mut arbitrate = shell::command(&program);
        shell::output(arbitrate.current_dir(&feed.folder).args([
            "feed",
            "arbitrate",
            &capture,
            &capture,
            "--out",
            side,
        ]))?;
    }
    std::fs::write(feed.folder.join("ticks"), ticks()).map_err(|error| format!("the ring of ticks: {error}"))?;
    let mut examples = earlier::blocks(&earlier::page(release, "python.md"), "python")?;
    examples.extend(earlier::blocks(&release.join("python/README.md"), "python")?);
    let mut printed = Vec::new();
    for example in examples {
        let code = format!("{IMPORTS}{}", feed.in_example(&example).replace("/dev/shm/ticks", "ticks"));
        printed.push(feed.run(&python, &["-P", "-c", &code], ("MPLCONFIGDIR", &feed.folder))?);
    }
    let [_, delay, live, history, batches, ticks, readme] = &printed[..] else {
        return Err(format!("the pages have {} examples, expected 7", printed.len()));
    };
    let in_batches = batches.lines().filter_map(|line| line.split(' ').next()?.parse::<usize>().ok()).sum::<usize>();
    let results = [
        ("plot", feed.folder.join("delay.png").metadata().is_ok_and(|file| file.len() > 10_000)),
        ("delay between the sides", delay.contains("30000.0")),
        ("live feed", live.lines().count() == MESSAGES && readme.lines().count() == MESSAGES),
        // The example begins when the market opens.
        ("feed from the past", (1..MESSAGES).contains(&history.lines().count()) && readme.ends_with(history.as_str())),
        ("batches", in_batches == MESSAGES),
        ("ring of records", ticks.trim() == "2.5"),
    ];
    match results.iter().find(|(_, is_right)| !is_right) {
        Some((name, _)) => Err(format!("the example \"{name}\" has a wrong result")),
        None => Ok(()),
    }
}

/// A ring as docs/formats/ring.md describes it, with four records of 24 bytes. Their prices are 1 to 4.
fn ticks() -> Vec<u8> {
    const SLOTS: u64 = 8;
    const SLOT_BYTES: u64 = 32;
    // Magic, version and size of a slot, capacity, mask, head, and flags. The last word is the place of the slots.
    let mut words = vec![0x5249_4e47_4649_5245, 2 | SLOT_BYTES << 32, SLOTS, SLOTS - 1, 4, 0, 0x11];
    words.resize(13, 0);
    words.push(128);
    words.resize(16, 0);
    for sequence in 0..SLOTS {
        let is_written = (1..=4).contains(&sequence);
        words.extend(if is_written { [sequence, 0, (sequence as f64).to_bits(), 0] } else { [0; 4] });
    }
    words.iter().flat_map(|word| word.to_le_bytes()).collect()
}
