//! The examples in Python of the last release, with today's wheel. They are the code blocks of its pages.

use std::path::Path;

use crate::checks::tally::Tally;
use crate::release::last::{self, Feed, MESSAGES};
use crate::shell;

/// The pages import these once.
const IMPORTS: &str = "import numpy as np\nimport sluice\n";

pub fn examples(tally: &mut Tally, programs: &Path) -> Result<(), String> {
    last::test(tally, "examples in Python", || run(programs))
}

fn run(programs: &Path) -> Result<(), String> {
    let feed = Feed::record(shell::target_folder().join("python/released"))?;
    let (program, python) = (crate::docs::binary()?, programs.join("python"));
    for side in ["a", "b"] {
        let mut arbitrate = shell::command(&program);
        arbitrate.args(["feed", "arbitrate", &format!("{side}.pcap"), "--out", side]);
        shell::output(arbitrate.current_dir(&feed.folder))?;
    }

    let mut examples = last::blocks("docs/python.md", "python")?;
    examples.extend(last::blocks("python/README.md", "python")?);
    let mut printed = Vec::new();
    for example in examples {
        let code = format!("{IMPORTS}{}", feed.in_example(&example));
        printed.push(feed.run(&python, &["-P", "-c", &code], ("MPLCONFIGDIR", &feed.folder))?);
    }

    let [_plot, delay, coverage, _trades, live, history, batches, asynchronous, ticks, readme] = &printed[..] else {
        return Err(format!("the pages have {} examples, expected 10", printed.len()));
    };
    let in_batches = batches.lines().filter_map(|line| line.split(' ').next()?.parse::<usize>().ok()).sum::<usize>();
    let results = [
        ("plot", feed.folder.join("delay.png").metadata().is_ok_and(|file| file.len() > 10_000)),
        ("delay between the sides", delay.contains("30000.0")),
        ("coverage", coverage.starts_with("complete [")),
        ("live feed", [live, asynchronous, readme].iter().all(|lines| lines.lines().count() == MESSAGES)),
        // The example begins when the market opens.
        ("feed from the past", (1..MESSAGES).contains(&history.lines().count()) && readme.ends_with(history.as_str())),
        ("batches", in_batches == MESSAGES),
        ("ring of records", ticks.trim() == "100.0"),
    ];
    match results.iter().find(|(_, is_right)| !is_right) {
        Some((name, _)) => Err(format!("the example \"{name}\" has a wrong result")),
        None => Ok(()),
    }
}
