//! Each way of reading a store in C, against each kind of damage. No incomplete result may end like a complete one.

use std::fs;
use std::path::{Path, PathBuf};

use super::{BUILDS, Bench};
use crate::shell;

const MESSAGES: usize = 30_000;
/// Stores `m.pcap` in about five segments.
const CONFIG: &str = "[control]\nlisten = \"127.0.0.1:0\"\ndrain = \"1h\"\nstall = \"1h\"\n\
    [[core]]\nname = \"c\"\ncpu = 0\nidle = \"nap\"\n\
    [[feed]]\nname = \"f\"\nprotocol = \"moldudp64\"\ncore = \"c\"\nstore = \"s\"\n\
    [[feed.side]]\nname = \"A\"\nsource = \"file\"\nfile = \"m.pcap\"\ncore = \"c\"\n\
    [[store]]\nname = \"s\"\ncore = \"c\"\nsegment = \"512KiB\"\nblock = \"128KiB\"\n";

impl Bench {
    pub(super) fn damage(&self) -> Result<(), String> {
        let (mut compiler, reader) = self.compile(0, &BUILDS[0], "capi/tests/check_damage.c")?;
        compiler.wait().ok().filter(|status| status.success()).ok_or("check_damage.c does not compile")?;
        let folder = self.folder.join("damage");
        shell::empty_folder(&folder)?;
        let sluice =
            |args: &[&str]| shell::output(shell::command(crate::docs::binary()?).current_dir(&folder).args(args));
        sluice(&[
            "feed",
            "generate",
            "--protocol",
            "moldudp64",
            "--messages",
            &MESSAGES.to_string(),
            "--out",
            "m.pcap",
        ])?;
        for name in ["own", "other"] {
            shell::write(&folder.join("t.toml"), &format!("{CONFIG}path = \"{name}\"\n"))?;
            sluice(&["run", "t.toml"])?;
        }
        for way in ["store", "history"] {
            for harm in ["none", "missing", "end missing", "zeroed", "cut", "pruned meanwhile", "doubled"] {
                let store = folder.join(format!("{way} {harm}"));
                shell::run(shell::command("cp").arg("-a").arg(folder.join("own")).arg(&store))?;
                let pruned = harmed(&store, harm, &folder.join("other"))?;
                let paths: Vec<String> = [store].iter().chain(&pruned).map(|path| path.display().to_string()).collect();
                let words: Vec<&str> = [way].into_iter().chain(paths.iter().map(String::as_str)).collect();
                let got = self.start(&reader, &words)?.unwrap_or_default();
                let wanted = if harm == "none" { format!("complete {MESSAGES}") } else { "incomplete".into() };
                if got.trim() != wanted {
                    return Err(format!("{way}.h, harm {harm}: expected {wanted}, but got {got}"));
                }
            }
        }

        // The repair of the third segment follows the last one, so no gap record announces the repair of that.
        let store = folder.join("repaired");
        shell::run(shell::command("cp").arg("-a").arg(folder.join("own")).arg(&store))?;
        let names = segments(&store)?;
        for name in [&names[2], &names[names.len() - 1]] {
            fs::remove_file(store.join(name)).map_err(|error| format!("{name}: {error}"))?;
            sluice(&["store", "repair", "./repaired", "./own"])?;
        }

        let got = self.start(&reader, &["history", &store.display().to_string()])?.unwrap_or_default();
        if got.trim() != format!("complete {MESSAGES}") {
            return Err(format!("history.h, a repaired last segment: expected {MESSAGES} messages, but got {got}"));
        }
        self.gaps(&folder, &reader)
    }

    /// Two gaps of the feed have one cause. So store.h reports it once, at the first gap, and gives all other messages.
    fn gaps(&self, folder: &Path, reader: &Path) -> Result<(), String> {
        let program = crate::docs::binary()?;
        let sluice = |line: &str| shell::output(shell::command(&program).current_dir(folder).args(line.split(' ')));
        sluice("feed generate --protocol deep --messages 300 --out all.pcap")?;
        sluice("feed arbitrate all.pcap --out all")?;
        for sequences in ["1..100", "111..200", "206..300"] {
            sluice(&format!("store export all --sequence {sequences} --out {sequences}.pcap"))?;
            sluice(&format!("feed arbitrate {sequences}.pcap --out lossy"))?;
        }

        for (store, wanted) in [("all", "300 messages"), ("lossy", "damage after 100, 285 messages")] {
            let got = self.start(reader, &["read-on", &folder.join(store).display().to_string()])?.unwrap_or_default();
            if got.trim() != wanted {
                return Err(format!("store.h, the store {store}: expected {wanted}, but got {got}"));
            }
        }
        Ok(())
    }
}

/// The names of the segments, oldest first.
fn segments(store: &Path) -> Result<Vec<String>, String> {
    let mut names = shell::file_names(store)?;
    names.retain(|name| name.ends_with(".tri"));
    names.sort_unstable();
    Ok(names)
}

/// Harms the third segment. Returns the segments that the reader must delete itself.
fn harmed(store: &Path, harm: &str, other: &Path) -> Result<Vec<PathBuf>, String> {
    let (own, foreign) = (segments(store)?, &segments(other)?[2]);
    let third = store.join(&own[2]);
    let done = match harm {
        "missing" => fs::remove_file(&third),
        "end missing" => own[2..].iter().try_for_each(|name| fs::remove_file(store.join(name))),
        "zeroed" => fs::read(&third).and_then(|bytes| fs::write(&third, vec![0; bytes.len()])),
        "cut" => fs::read(&third).and_then(|bytes| fs::write(&third, &bytes[..bytes.len() / 2])),
        "doubled" => fs::copy(other.join(foreign), store.join(foreign)).map(drop),
        "pruned meanwhile" => return Ok(own[..3].iter().map(|name| store.join(name)).collect()),
        _ => Ok(()),
    };
    done.map(|()| Vec::new()).map_err(|error| format!("{}: {error}", third.display()))
}
