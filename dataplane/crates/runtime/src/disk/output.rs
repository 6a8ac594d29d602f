//! How all commands write files: they replace only their own earlier outputs, and a file has its name only when it is complete.
//!
//! A command makes a [`Writer`], which opens each output as `NAME.partial`. [`Output::finish`] gives it its name. If the output is
//! dropped, or the command is interrupted ([`abandon`]), the partial file is removed. A killed process leaves it, and the next run
//! replaces it.

use std::fmt;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use flate2::write::GzEncoder;

use super::error::Identity;
pub use super::error::OutputError;
use crate::disk::destination::Destination;
pub use crate::disk::ending::{Packing, kind, packing};

/// Bytes of one write: one system call for some thousand packets.
const BUFFER_BYTES: usize = 256 * 1024;
/// On captures of IEX, CME and ITCH, level 2 is 2 to 3.6 times as fast as the usual 6, for 5 to 16 % more bytes.
/// Level 1 would need 26 to 38 % more.
const GZIP_LEVEL: u32 = 2;
/// On the same captures, level 1 is 1.1 to 1.7 times as fast as the usual 3, for 4 to 6 % more bytes.
const ZSTD_LEVEL: i32 = 1;

/// Whether a file's content is an output of an old release, which set no marks.
pub(crate) type Recognise<'a> = &'a dyn Fn(&Path) -> bool;

/// A command that writes files.
#[derive(Clone)]
pub struct Writer<'a> {
    command: &'a str,
    inputs: Vec<Identity>,
    force: bool,
    earlier: Option<Recognise<'a>>,
}

impl fmt::Debug for Writer<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Writer({}, force {})", self.command, self.force)
    }
}

impl<'a> Writer<'a> {
    /// `command` is the command's words, as `feed split`. It replaces only its own earlier outputs.
    pub fn new(command: &'a str) -> Writer<'a> {
        Writer { command, inputs: Vec::new(), force: false, earlier: None }
    }

    /// Adds an input. No output replaces it. `-` is standard input.
    #[must_use]
    pub fn input(mut self, path: impl AsRef<Path>) -> Writer<'a> {
        self.inputs.extend(crate::disk::destination::identity_of_input(path.as_ref()));
        self
    }

    /// Replaces every file (`--force`).
    #[must_use]
    pub fn force(mut self, force: bool) -> Writer<'a> {
        self.force = force;
        self
    }

    /// Recognises an earlier output without a mark. In doubt it must return `false`.
    #[must_use]
    pub fn earlier(mut self, recognise: Recognise<'a>) -> Writer<'a> {
        self.earlier = Some(recognise);
        self
    }

    /// Checks whether `path` may be written. Writes nothing.
    ///
    /// # Errors
    /// As [`Writer::open`].
    pub fn check(&self, path: &Path) -> Result<(), OutputError> {
        packing(path).map_err(|what| OutputError::Refused { path: path.into(), what })?;
        match crate::disk::destination::find(path)? {
            Destination::File(target) => self.judge(path, &target).map(drop),
            Destination::Stream(_) => Ok(()),
        }
    }

    /// Opens an output. A name with `.gz` or `.zst` is compressed, but never `-`, `/dev/stdout`, a pipe or a device.
    ///
    /// # Errors
    /// [`OutputError::Refused`] for an input, and for a file that is not an earlier output of this command; errors of the system.
    pub fn open(&self, path: &Path) -> Result<Output, OutputError> {
        let packing = packing(path).map_err(|what| OutputError::Refused { path: path.into(), what })?;
        let io = |error| OutputError::Io { path: path.into(), error };
        let (file, partial) = match crate::disk::destination::find(path)? {
            Destination::Stream(file) => (file, None),
            Destination::File(target) => {
                let replaces = self.judge(path, &target)?;
                // Locked before the file exists: an interrupted command removes the files in this list.
                let mut open = open_partials();
                let (file, partial) = crate::disk::destination::create_partial(&target, self.force)?;
                open.push(partial.clone());
                drop(open);
                if let Some(mode) = replaces.as_ref().and_then(|_| target.metadata().ok()).map(|old| old.permissions())
                {
                    // The same users can read the new file. If this fails, the default mode is right.
                    let _ = file.set_permissions(mode);
                }
                let command = self.command.to_string();
                (file, Some(Partial { path: partial, target, replaces, command, finished: false }))
            }
        };
        let packing = if partial.is_some() { packing } else { Packing::None };
        let buffered = BufWriter::with_capacity(BUFFER_BYTES, file.try_clone().map_err(io)?);
        let body = match packing {
            Packing::None => Body::Plain(buffered),
            Packing::Gzip => Body::Gzip(GzEncoder::new(buffered, flate2::Compression::new(GZIP_LEVEL))),
            Packing::Zstd => Body::Zstd(zstd::Encoder::new(buffered, ZSTD_LEVEL).map_err(io)?),
        };
        Ok(Output { path: path.into(), file, body, partial })
    }

    /// The file that this output may replace; `None` without one.
    fn judge(&self, path: &Path, target: &Path) -> Result<Option<Identity>, OutputError> {
        let refused = |what: String| Err(OutputError::Refused { path: path.into(), what });
        let Ok(there) = target.metadata() else { return Ok(None) };
        let identity = (there.dev(), there.ino());
        if there.is_dir() {
            return refused("is a directory: name a file in it".into());
        }
        if self.force {
            return Ok(Some(identity));
        }
        if self.inputs.contains(&identity) {
            return refused("is the input: write to another name, or give --force to replace it".into());
        }
        if crate::disk::mark::is_of(target, self.command) || self.earlier.is_some_and(|recognise| recognise(target)) {
            return Ok(Some(identity));
        }
        refused(format!(
            "exists, and is not an earlier output of \"{}\": write to another name, or give --force to replace it",
            self.command
        ))
    }
}

/// An output being written.
pub struct Output {
    path: PathBuf,
    file: File,
    body: Body,
    partial: Option<Partial>,
}

impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Output({})", self.path.display())
    }
}

enum Body {
    Plain(BufWriter<File>),
    Gzip(GzEncoder<BufWriter<File>>),
    Zstd(zstd::Encoder<'static, BufWriter<File>>),
}

/// The file under its first name. Dropping it removes the file, unless it is finished.
struct Partial {
    path: PathBuf,
    target: PathBuf,
    /// The earlier output that this one replaces.
    replaces: Option<Identity>,
    command: String,
    finished: bool,
}

impl Drop for Partial {
    fn drop(&mut self) {
        let mut open = open_partials();
        open.retain(|path| *path != self.path);
        if !self.finished {
            let _ = std::fs::remove_file(&self.path);
        }
    }
}

/// The partial files of this process.
static PARTIALS: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());

fn open_partials() -> MutexGuard<'static, Vec<PathBuf>> {
    PARTIALS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Removes all incomplete outputs before the process ends, and returns their names. From then on no output can be opened or
/// finished: such a call blocks until the process has ended.
pub fn abandon() -> Vec<PathBuf> {
    let mut open = open_partials();
    open.iter().for_each(|path| drop(std::fs::remove_file(path)));
    let names = std::mem::take(&mut *open);
    std::mem::forget(open);
    names
}

impl Output {
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// An error of a write to this output.
    pub fn failed(&self, error: io::Error) -> OutputError {
        OutputError::Io { path: self.path.clone(), error }
    }

    /// Writes the rest, and gives the file its name.
    ///
    /// # Errors
    /// The system's; an earlier file then still has the name.
    pub fn finish(self) -> Result<(), OutputError> {
        self.finish_checked(|_| Ok(()))
    }

    /// As [`Output::finish`], but `check` reads the complete file before it gets its name. A stream is not checked.
    ///
    /// # Errors
    /// The system's, and those of `check`.
    pub fn finish_checked<E: From<OutputError>>(self, check: impl FnOnce(&Path) -> Result<(), E>) -> Result<(), E> {
        let Output { path, file, body, partial } = self;
        let io = |error| OutputError::Io { path: path.clone(), error };
        let mut buffered = match body {
            Body::Plain(buffered) => buffered,
            Body::Gzip(encoder) => encoder.finish().map_err(io)?,
            Body::Zstd(encoder) => encoder.finish().map_err(io)?,
        };
        buffered.flush().map_err(io)?;
        drop(buffered);
        let Some(mut partial) = partial else { return Ok(()) };
        // Some file systems report only here that they are full.
        file.sync_data().map_err(io)?;
        check(&partial.path)?;
        crate::disk::mark::set(&file, &partial.command);
        // So that `abandon` cannot come between the rename and `finished`.
        let mut open = open_partials();
        let renamed = match partial.replaces {
            Some(identity) if crate::disk::destination::identity(&partial.target) == Some(identity) => {
                std::fs::rename(&partial.path, &partial.target)
            }
            _ => sluice_base::sys::marks::rename_new(&partial.path, &partial.target),
        };
        if let Err(error) = renamed {
            // Dropping `partial` locks the list again.
            drop(open);
            let error = match error.kind() {
                io::ErrorKind::AlreadyExists => {
                    let what = "another program created this file meanwhile; it was not changed".into();
                    OutputError::Refused { path, what }
                }
                _ => OutputError::Io { path, error },
            };
            return Err(error.into());
        }
        open.retain(|path| *path != partial.path);
        partial.finished = true;
        drop(open);
        sluice_base::sys::durable::sync_name(&partial.target).map_err(|error| OutputError::Io { path, error }.into())
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match &mut self.body {
            Body::Plain(out) => out.write(bytes),
            Body::Gzip(out) => out.write(bytes),
            Body::Zstd(out) => out.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.body {
            Body::Plain(out) => out.flush(),
            Body::Gzip(out) => out.flush(),
            Body::Zstd(out) => out.flush(),
        }
    }
}
