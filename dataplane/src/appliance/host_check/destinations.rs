//! The destinations of the stores: an `upload` that leads into a store, and one that cannot work.
//!
//! An outage must never stop a capture, and a missing mount looks like a wrong path. So `run` refuses only a destination that has
//! never received a segment of its store. A destination that does not answer is not judged.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use sluice_base::sys::file;
use sluice_base::sys::process::cpu;
use sluice_base::wire::url_secrets::without_secrets;
use sluice_runtime::config::{Config, Finding, SourceKind, Store};
use sluice_runtime::disk::location::Location;
use sluice_store::archive::delivery::has_worked;
use sluice_store::plan::parts::existing;

use super::service::paths::Use;
use super::start::Start;
use super::{Before, HostProblems, Writer, files};
use crate::appliance::delivery;
use crate::appliance::directories::{self, OutputDirectory};
use crate::appliance::exit::Exit;
use crate::appliance::time_limit::TimeLimit;

/// Time for the answer of a new destination.
pub(super) const ANSWER: Duration = Duration::from_secs(3);
/// The same at a restart, which loses data while it waits.
const ANSWER_AT_RESTART: Duration = Duration::from_millis(200);
/// The kernel reads this much of a script's first line (`BINPRM_BUF_SIZE`).
const FIRST_LINE_BYTES: u64 = 256;

struct Judge<'a> {
    config: &'a Config,
    start: &'a Start,
    writer: &'a Writer,
    before: Before,
}

pub(super) fn check(config: &Config, start: &Start, writer: &Writer, before: Before, problems: &mut HostProblems) {
    let judge = Judge { config, start, writer, before };
    let delivers = |store: &&Store| store.upload.is_some() || store.tables.is_some() || !store.on_seal.is_empty();
    for store in config.stores.iter().filter(delivers) {
        // The check of the file reports a wrong URL.
        let Ok(place) = store.upload.as_deref().map(Location::for_files).transpose() else { continue };
        let Ok(lake) = store.tables.as_deref().map(Location::for_files).transpose() else { continue };
        for (kind, place) in [("upload", &place), ("tables", &lake)] {
            let what = place.as_ref().and_then(|place| judge.blocks_start(place));
            problems
                .warnings
                .extend(what.map(|what| Finding { key: format!("store \"{}\": {kind}", store.name), what }));
        }
        // Each part has its own record, and its own directory in the destination.
        let (command, tables) =
            (usize::from(place.is_some()), usize::from(place.is_some()) + usize::from(!store.on_seal.is_empty()));
        let mut worked = vec![false; tables + usize::from(lake.is_some())];
        for part in existing(store).unwrap_or_else(|_| vec![store.clone()]) {
            let place = part.upload.as_deref().and_then(|url| Location::for_files(url).ok());
            let labels = place.iter().map(delivery::upload_label).chain(delivery::command_label(&part));
            let labels: Vec<_> =
                labels.chain(lake.iter().map(|lake| delivery::tables_label(config, store, lake))).collect();
            worked.iter_mut().zip(has_worked(&part.path, &labels)).for_each(|(any, one)| *any |= one);
        }
        let mut report = |kind: &str, problem: Option<(String, Exit)>, has_worked: bool| {
            let key = format!("store \"{}\": {kind}", store.name);
            match problem {
                Some((what, Exit::Host)) if has_worked => {
                    problems.doubt(key, format!("{what}; until then its segments wait"))
                }
                Some((what, exit)) => problems.stop(key, what, exit),
                None => {}
            }
        };
        if let Some((url, place)) = store.upload.as_deref().zip(place) {
            let archive = place.directory().filter(|_| store.upload_manifest && worked[0]).map(Path::to_path_buf);
            let problem = judge.place(url, place, worked[0]).or_else(|| judge.vanished(archive?));
            report("upload", problem, worked[0]);
        }
        if let Some((url, lake)) = store.tables.as_deref().zip(lake) {
            if lake.directory().is_none() && start.service().is_none() {
                report("tables", no_temporary_files(store).map(|what| (what, Exit::Host)), worked[tables]);
            }
            report("tables", judge.place(url, lake, worked[tables]), worked[tables]);
            report("tables", no_cpu_for_tables(config).map(|what| (what, Exit::Usage)), false);
            for schema in &store.schemas {
                // The conversion reads them after the process has given up its privileges.
                report(
                    "schemas",
                    files::refused(sluice_history::tables::Schemas::owner_and_file(schema).1, Use::Read, start, writer)
                        .map(|what| (what, Exit::Host)),
                    false,
                );
            }
        }
        if let Some(program) = store.on_seal.first().map(Path::new).filter(|program| program.is_absolute()) {
            let has_worked = worked[command];
            report("on_seal", judge.program(program, has_worked).map(|what| (what, Exit::Host)), has_worked);
        }
    }
}

/// The files for a bucket wait in `TMPDIR`, or else in the store. The trial leaves nothing, because its file has no name.
fn no_temporary_files(store: &Store) -> Option<String> {
    let folder = std::env::temp_dir();
    let error = file::create_nameless(&folder).err()?;
    file::create_nameless(&directories::nearest(&OutputDirectory::new("", &store.path)).ok()?).err()?;
    Some(format!("needs temporary files in \"{}\": {error}: set TMPDIR to a writable local folder", folder.display()))
}

/// Decoding must not take time from a core that receives packets. Capture files can wait.
fn no_cpu_for_tables(config: &Config) -> Option<String> {
    let is_live = config.feeds.iter().flat_map(|feed| &feed.sides).any(|side| side.source != SourceKind::File);
    let has_cpu = cpu::allowed().iter().any(|cpu| config.cores.iter().all(|core| core.cpu != *cpu));
    let what = "needs a CPU without a [[core]]: leave one free, or run \"sluice store tables\" on another host";
    (is_live && !has_cpu).then(|| what.into())
}

impl Judge<'_> {
    /// Does `work` on a thread of its own, because a dead network file system never answers. `None`: no answer in time.
    fn in_time<T: Send + 'static>(&self, has_worked: bool, work: impl FnOnce() -> T + Send + 'static) -> Option<T> {
        let is_restart = has_worked && self.before == Before::Start;
        TimeLimit::default().run(if is_restart { ANSWER_AT_RESTART } else { ANSWER }, work)
    }

    fn place(&self, url: &str, place: Location, has_worked: bool) -> Option<(String, Exit)> {
        let Some(directory) = place.directory().map(Path::to_path_buf) else {
            // The service has other credentials than this process.
            let asks = self.start.service().is_none() && !(has_worked && self.before == Before::Start);
            let refusal = asks.then(|| self.in_time(has_worked, move || place.refusal())).flatten().flatten()?;
            return Some((format!("is \"{}\", but {refusal}", without_secrets(url)), Exit::Host));
        };
        let (inner, stores) = (directory.clone(), self.config.stores.clone());
        let around = move || stores.into_iter().find(|other| delivery::is_within(&inner, &other.path));
        match self.in_time(has_worked, around)? {
            Some(Store { name, .. }) => {
                let shown = directory.display();
                let what = format!(
                    "is \"{shown}\", which leads into the directory of store \"{name}\": set a directory outside of it"
                );
                Some((what, Exit::Usage))
            }
            None => self.directory(&directory).map(|what| (what, Exit::Host)),
        }
    }

    /// Why systemd would not start the service while this destination is missing.
    fn blocks_start(&self, place: &Location) -> Option<String> {
        self.start.service()?.depends_on(place.directory()?, &directories::written(self.config))
    }

    /// The process does not create the directory of an archive again.
    fn vanished(&self, archive: PathBuf) -> Option<(String, Exit)> {
        let what = delivery::vanished_text(&archive);
        self.in_time(true, move || matches!(archive.try_exists(), Ok(false)))?.then_some((what, Exit::Host))
    }

    /// Why the process cannot create files in a directory. It creates a missing one without privileges.
    fn directory(&self, directory: &Path) -> Option<String> {
        let (user, rights) = (self.writer.name(), self.writer.rights());
        let nearest = match directories::nearest(&OutputDirectory::new("", directory)) {
            Ok(nearest) => nearest,
            Err(what) => return Some(what),
        };
        if let Some(service) = self.start.service() {
            return service.cannot_deliver(directory, (&user, &rights));
        }
        let barrier = || rights.may_create(&nearest).err();
        directories::read_only(&nearest)
            .or_else(|| barrier().map(|at| directories::words(&at.path, &user, at.owner, at.mode)))
    }

    fn program(&self, program: &Path, has_worked: bool) -> Option<String> {
        let path = program.to_path_buf();
        let problem = self.in_time(has_worked, move || not_a_program(&path))?;
        let shown = program.display();
        problem
            .map(|what| format!("is \"{shown}\", {what}"))
            .or_else(|| files::refused(program, Use::Run, self.start, self.writer))
    }
}

/// Why no user can run a file.
fn not_a_program(program: &Path) -> Option<String> {
    if let Ok(false) = program.try_exists() {
        return Some("which does not exist: install it, or correct the path".into());
    }
    if !program.metadata().ok()?.is_file() {
        return Some("which is not a file: name a program".into());
    }
    let mut begin = Vec::new();
    std::fs::File::open(program).ok()?.take(FIRST_LINE_BYTES).read_to_end(&mut begin).ok()?;
    let line = std::str::from_utf8(begin.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?).ok()?;
    let interpreter = PathBuf::from(line.split([' ', '\t']).find(|word| !word.is_empty())?);
    matches!(interpreter.try_exists(), Ok(false))
        .then(|| format!("whose interpreter {interpreter:?} does not exist: install it, or correct the first line"))
}
