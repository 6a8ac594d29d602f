//! The store of a command. A capture file or a day file in its place goes into a temporary store first.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use crate::cli::feed::arbitrate::store_capture;
use crate::cli::feed::protocol::{self, Transport};
use crate::cli::path_kind::Kind;
use crate::cli::{Exit, Failure, Outcome, day_file};
use crate::store::StoreError;
use crate::store::scan::Damage;
use crate::tables::Schemas;
use crate::values::path_argument;

/// How messages are decoded.
#[derive(clap::Args, Debug)]
pub(crate) struct Decoding {
    /// An SBE schema of the feed (XML). Give it once for each version. IEX and ITCH 5.0 need none.
    ///
    /// If the input has several protocols, write PROTOCOL=FILE or STREAM=FILE.
    #[arg(long, value_name = "FILE", value_parser = path_argument())]
    schema: Vec<PathBuf>,
    /// The protocol of a capture file, or of a store whose configuration has its own: a name, or FILE.toml.
    #[arg(long, value_name = "NAME", default_value = "auto", value_parser = protocol::argument)]
    protocol: Transport,
}

impl Decoding {
    pub(super) fn schemas(&self) -> Result<Schemas, Failure> {
        let mut schemas = Schemas::default();
        self.schema.iter().try_for_each(|path| schemas.add_file(path)).map_err(super::failure)?;
        super::warn(schemas.warnings());
        Ok(schemas)
    }
}

pub(super) struct Source {
    /// The path to read.
    pub path: PathBuf,
    capture: Option<Capture>,
}

struct Capture {
    path: PathBuf,
    /// The temporary store. It has no name, so it ends with the process.
    _store: File,
    is_whole: bool,
}

impl Source {
    /// `Err` inside: the capture has no feed, and this is reported.
    pub fn open(path: &Path, decoding: &Decoding) -> Result<Result<Source, Exit>, Failure> {
        Source::open_in(path, decoding, None)
    }

    /// The temporary store is in `beside`, or else in `TMPDIR`.
    pub fn open_in(path: &Path, decoding: &Decoding, beside: Option<&Path>) -> Result<Result<Source, Exit>, Failure> {
        let kind = Kind::of(path);
        if !matches!(kind, Some(Kind::Capture | Kind::DayFile)) {
            return Ok(Ok(Source { path: path.into(), capture: None }));
        }
        let folder = beside.filter(|folder| folder.is_dir()).map_or_else(std::env::temp_dir, Path::to_path_buf);
        let named = folder.join(format!(".sluice-{}.tri", uuid::Uuid::new_v4().simple()));
        let merged = match kind {
            // A whole day would take 25 GB without compression.
            Some(Kind::DayFile) => day_file::store(path, &named, 1).map(|stored| stored.exit),
            _ => store_capture(path, &named, decoding.protocol),
        };
        let store = File::open(&named);
        for left in [named.with_extension("tri.partial"), named.clone()] {
            let _ = fs::remove_file(left);
        }
        let is_whole = match merged? {
            Exit::Done => true,
            Exit::Damage => false,
            exit => return Ok(Err(exit)),
        };
        let store = store.map_err(|source| super::failure(StoreError::io("open", &named, source)))?;
        let own = PathBuf::from(format!("/proc/self/fd/{}", store.as_raw_fd()));
        Ok(Ok(Source { path: own, capture: Some(Capture { path: path.into(), _store: store, is_whole }) }))
    }

    /// The name for the files of a capture, with a hash of its bytes; `None` for a store.
    #[cfg_attr(not(feature = "parquet"), expect(dead_code))]
    pub fn capture_name(&self) -> Result<Option<String>, Failure> {
        let Some(Capture { path, .. }) = &self.capture else { return Ok(None) };
        let mut hash = xxhash_rust::xxh3::Xxh3::new();
        let read = File::open(path).and_then(|file| {
            let mut file = io::BufReader::with_capacity(1 << 20, file);
            while let bytes @ [_, ..] = io::BufRead::fill_buf(&mut file)? {
                let length = bytes.len();
                hash.update(bytes);
                io::BufRead::consume(&mut file, length);
            }
            Ok(())
        });
        read.map_err(|source| super::failure(StoreError::io("read", path, source)))?;
        Ok(Some(format!("capture-{:016x}", hash.digest())))
    }

    /// Damage with the path that the user gave, in place of the temporary one.
    pub fn shown(&self, damage: Damage) -> Damage {
        match self.capture.as_ref().filter(|_| damage.file == self.path) {
            Some(capture) => Damage { file: capture.path.clone(), ..damage },
            None => damage,
        }
    }

    /// The result of the command, if a part of the capture could not be read.
    pub fn judge(&self, outcome: Outcome, partial: bool) -> Outcome {
        let is_incomplete = !partial && self.capture.as_ref().is_some_and(|capture| !capture.is_whole);
        match outcome {
            Ok(Exit::Done) if is_incomplete => {
                eprintln!(
                    "sluice: a part of the capture was not read, so the result is incomplete; --partial accepts this"
                );
                Ok(Exit::Damage)
            }
            Err(failure) if is_incomplete && failure.exit == Exit::NothingFound => {
                Err(Failure { exit: Exit::Damage, ..failure })
            }
            outcome => outcome,
        }
    }
}
