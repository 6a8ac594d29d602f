//! Finds what an output's path means: a stream, or a file that gets its name when it is complete.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use super::error::{Identity, OutputError};
use super::mark;

/// Most symbolic links on the way to a file: the kernel's limit.
const LINKS_MAX: usize = 40;

/// Where an output goes.
pub(crate) enum Destination {
    /// Standard output, a pipe, a device.
    Stream(File),
    /// A regular file, or a free name, after all links.
    File(PathBuf),
}

/// See [`Identity`].
pub(crate) fn identity(path: &Path) -> Option<Identity> {
    path.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

/// The identity of an input; `-` is standard input.
pub(crate) fn identity_of_input(path: &Path) -> Option<Identity> {
    if path != Path::new("-") {
        return identity(path);
    }
    let input = io::stdin().as_fd().try_clone_to_owned().ok()?;
    File::from(input).metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()))
}

/// Finds the destination of an output, and opens a stream.
pub(crate) fn find(path: &Path) -> Result<Destination, OutputError> {
    let io = |error| OutputError::Io { path: path.into(), error };
    if path.as_os_str().is_empty() {
        return Err(OutputError::Refused {
            path: path.into(),
            what: "the name is empty: name the file to write".into(),
        });
    }
    if path == Path::new("-") {
        return stdout().map(Destination::Stream).map_err(io);
    }
    let mut at = path.to_path_buf();
    for _ in 0..LINKS_MAX {
        if let Some(number) = descriptor(&at) {
            // The descriptor itself: its path, opened again, would begin at the file's start.
            return match number {
                1 => stdout(),
                2 => io::stderr().as_fd().try_clone_to_owned().map(File::from),
                _ => OpenOptions::new().append(true).open(&at),
            }
            .map(Destination::Stream)
            .map_err(io);
        }
        match fs::read_link(&at) {
            Ok(link) => at = at.parent().unwrap_or(Path::new("")).join(link),
            Err(_) => break,
        }
    }
    match at.metadata() {
        Ok(there) if !there.is_file() && !there.is_dir() => {
            if there.file_type().is_socket() {
                let what = "is a socket: name a file".into();
                return Err(OutputError::Refused { path: path.into(), what });
            }
            OpenOptions::new().write(true).open(&at).map(Destination::Stream).map_err(io)
        }
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io(error)),
        _ => Ok(Destination::File(at)),
    }
}

fn stdout() -> io::Result<File> {
    io::stdout().as_fd().try_clone_to_owned().map(File::from)
}

/// The number of the descriptor that a path names.
fn descriptor(path: &Path) -> Option<u32> {
    let own = ["/dev/fd", "/proc/self/fd"];
    let number = own.iter().find_map(|directory| path.strip_prefix(directory).ok())?;
    number.to_str()?.parse().ok()
}

/// Creates `NAME.partial`. It replaces the file of a killed command, but not of a running one.
pub(crate) fn create_partial(target: &Path, force: bool) -> Result<(File, PathBuf), OutputError> {
    let mut name = target.as_os_str().to_os_string();
    name.push(".partial");
    let partial = PathBuf::from(name);
    let refused = |what: &str| Err(OutputError::Refused { path: partial.clone(), what: what.into() });
    let io = |error| OutputError::Io { path: partial.clone(), error };
    // NFS gives an exclusive lock only to a writer.
    if let Ok(left) = OpenOptions::new().read(true).write(true).open(&partial).or_else(|_| File::open(&partial)) {
        if matches!(left.try_lock(), Err(TryLockError::WouldBlock)) {
            return refused("another command is writing it: wait for its end, or write to another name");
        }
        if !force && !mark::is_partial(&partial) {
            return refused("exists, and is not from a killed command: remove it, or give --force to replace it");
        }
        fs::remove_file(&partial).map_err(io)?;
    }
    let file = OpenOptions::new().write(true).create_new(true).open(&partial).map_err(io)?;
    // Until the file is closed. Where the file system has no locks, the later of two commands replaces the other's output.
    let _ = file.try_lock();
    mark::set_partial(&file);
    Ok((file, partial))
}
