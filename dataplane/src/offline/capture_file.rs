//! An open capture file: its next packet, and its damage.

use std::os::unix::fs::FileTypeExt;

use sluice_base::sys::process::stop::{self, Stoppable};
use sluice_capture::source::file::{FilePacket, FileSource, SourceError};
use sluice_runtime::config::Trailer;

/// Opens a capture file, a pipe, or standard input for `-`. A signal can end the reading.
///
/// # Errors
/// As [`FileSource::open`].
pub fn open(path: &str) -> Result<FileSource, SourceError> {
    let failed = |name: &str| {
        let name = name.to_string();
        move |source| SourceError::Open { name, source }
    };
    if path == "-" {
        let name = "standard input";
        let input = Stoppable::stdin().map_err(failed(name))?;
        return FileSource::from_reader(name, Box::new(input), None);
    }
    if is_pipe(path) {
        let file = stop::open(path.as_ref()).map_err(failed(path))?;
        return FileSource::from_reader(path, Box::new(Stoppable::new(file)), None);
    }
    FileSource::open(path)
}

/// Whether the input can be read only once.
pub fn is_pipe(path: &str) -> bool {
    let kind = std::fs::metadata(path).map(|metadata| metadata.file_type());
    path == "-" || kind.is_ok_and(|kind| kind.is_fifo() || kind.is_socket() || kind.is_char_device())
}

/// Whether the host has a CPU for each of so many threads.
pub fn has_cpus(threads: usize) -> bool {
    std::thread::available_parallelism().is_ok_and(|cpus| cpus.get() >= threads)
}

/// An open capture file, with its next packet read ahead.
pub struct CaptureFile {
    pub source: FileSource,
    /// After a signal, a pipe ends by itself, and its last bytes are still read.
    pub pipe: bool,
    /// The next packet, without its bytes. They stay in the source's buffer.
    head: Option<FilePacket<'static>>,
    /// The reason, if the file could not be read to its end.
    pub failed: Option<SourceError>,
    /// Number of damaged places before the end, once it was reached.
    damage_before_end: Option<u64>,
}

impl CaptureFile {
    /// Opens a file as [`open`] does. `trailer`: take the capture times that a tap or a switch wrote into the frames.
    pub fn open(path: &str, trailer: Option<Trailer>) -> Result<CaptureFile, SourceError> {
        let mut source = open(path)?;
        source.set_trailer(trailer.map(Trailer::format));
        Ok(CaptureFile { source, pipe: is_pipe(path), head: None, failed: None, damage_before_end: None })
    }

    /// The next packet; `None` at the end, and after an error, which is then in `failed`.
    pub fn next_packet(&mut self) -> Option<FilePacket<'_>> {
        let damage = self.source.damage_count();
        match self.source.next() {
            Ok(Some(packet)) => return Some(packet),
            Ok(None) => _ = self.damage_before_end.get_or_insert(damage),
            Err(error) => self.failed = Some(error),
        }
        None
    }

    /// Makes the next packet the [head](CaptureFile::head), so that it can wait while other files are read.
    #[inline(always)]
    pub fn advance(&mut self) {
        match self.source.next_ordinary() {
            Some(packet) => self.head = Some(FilePacket { data: &[], ..packet }),
            None => self.head = self.next_packet().map(|packet| FilePacket { data: &[], ..packet }),
        }
    }

    /// The packet of the last [`CaptureFile::advance`]; `None` at the end.
    #[inline(always)]
    pub fn head(&self) -> Option<FilePacket<'_>> {
        self.head.as_ref().map(|head| FilePacket { data: self.source.last_frame(), ..*head })
    }

    /// Gives the next `most` packets to `take`. Returns false if the file has ended. Afterwards there is no head.
    #[inline(always)]
    pub fn each(&mut self, most: u64, mut take: impl FnMut(FilePacket<'_>)) -> bool {
        self.head = None;
        for _ in 0..most {
            if let Some(packet) = self.source.next_ordinary() {
                take(packet);
                continue;
            }
            let Some(packet) = self.next_packet() else { return false };
            take(packet);
        }
        true
    }

    /// The damage in the file, and the reason if it could not be read to its end. `interrupted`: a signal has cut the last packet, and
    /// this is no damage of the file.
    pub fn damage(&mut self, interrupted: bool) -> Vec<FileDamage> {
        let mut damage = damage_of(&self.source);
        if let (true, Some(before)) = (interrupted, self.damage_before_end) {
            let cut = (self.source.damage_count() - before) as usize;
            damage.truncate(damage.len().saturating_sub(cut));
        }
        if let Some(error) = self.failed.take() {
            let offset = match &error {
                SourceError::Read { offset, .. } => *offset,
                _ => 0,
            };
            damage.push(FileDamage { file: self.source.name().to_string(), offset, what: error.to_string() });
        }
        damage
    }
}

/// A damaged place, as in the JSON reports.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize)]
pub struct FileDamage {
    pub file: String,
    /// Offset in the uncompressed stream, bytes.
    pub offset: u64,
    pub what: String,
}

pub fn damage_of(source: &FileSource) -> Vec<FileDamage> {
    let file = source.name();
    let damaged = source.damage().iter();
    let mut list: Vec<FileDamage> =
        damaged.map(|d| FileDamage { file: file.to_string(), offset: d.offset, what: d.what.clone() }).collect();
    let unreported = source.damage_count() - list.len() as u64;
    if let (true, Some(last)) = (unreported > 0, list.last()) {
        let what = format!("{unreported} more damaged places after this one");
        list.push(FileDamage { file: file.to_string(), offset: last.offset, what });
    }
    list
}

/// Prints damage on standard error.
pub fn print_damage(damage: &[FileDamage]) {
    for damage in damage {
        eprintln!("sluice: {}: damage at offset {}: {}", damage.file, damage.offset, damage.what);
    }
}
