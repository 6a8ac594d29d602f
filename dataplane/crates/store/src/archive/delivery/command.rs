//! A command as the destination of segments.

use std::ffi::OsStr;
use std::sync::atomic::Ordering;
use std::time::Duration;

use sluice_base::sys::clock;
use sluice_base::sys::process::child::Exit;
use sluice_base::sys::process::group::CommandGroup;

use super::Deliver;

/// Times between two checks of a running command. They double from the first to the second.
const LOOK: [Duration; 2] = [Duration::from_micros(500), Duration::from_millis(20)];

/// Runs a command for each segment. After `limit`, after a failure and at the end of this process, all its processes are killed.
///
/// With the exit code `damaged`, the command says that the segment is damaged, and that another try would not help.
pub fn command_within(words: Vec<String>, limit: Option<Duration>, damaged: Option<i32>) -> Deliver {
    Box::new(move |segment, patience| {
        let Some((program, arguments)) = words.split_first() else { return Err("the command is empty".into()) };
        let arguments: Vec<&OsStr> = arguments.iter().map(OsStr::new).chain([segment.as_os_str()]).collect();
        let mut group = CommandGroup::start(OsStr::new(program), &arguments)
            .map_err(|error| format!("cannot start {program}: {error}"))?;
        let (begun, mut look) = (clock::monotonic_ns(), LOOK[0]);
        loop {
            let taken = Duration::from_nanos((clock::monotonic_ns() - begun) as u64);
            match (group.exit(), limit.filter(|limit| taken >= *limit)) {
                (Some(Exit::Code(0)), _) => return Ok(()),
                (Some(Exit::Code(code)), _) if Some(code) == damaged => {
                    patience.met_damage.store(true, Ordering::Relaxed);
                    return Ok(());
                }
                (Some(exit), _) => return Err(format!("{program} {exit}")),
                (None, Some(limit)) => return Err(format!("{program} was killed after {limit:?} (on_seal_timeout)")),
                (None, None) if patience.is_over() => {
                    return Err(format!("{program} was killed after {} s, because sluice stops", taken.as_secs()));
                }
                (None, None) => clock::sleep(look),
            }
            look = (look * 2).min(LOOK[1]);
        }
    })
}
