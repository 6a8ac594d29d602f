//! Turns the paths that a user gives into capture files. This is the only place that looks into a folder of captures.

use std::collections::HashSet;
use std::fs;
use std::ops::Deref;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use sluice_capture::source::file::{FileSource, SourceError};

use super::Failure;
use super::own_files::is_own_folder;

/// Most entries of a folder and its subfolders. OPRA's 192 groups in files of ten minutes have 580,000 in a month.
const ENTRIES_MAX: usize = 1_000_000;
/// Most files without the name of a capture that are opened to find a first capture. So a wrong path is refused in seconds.
const PROBES_MAX: usize = 10_000;

/// The files of one input. Each reader of captures takes this type, so each command takes a folder.
#[derive(Clone, Debug, Default)]
pub struct CaptureList {
    given: Vec<String>,
    files: Vec<String>,
    /// For each file, the index of its path in `given`.
    origins: Vec<usize>,
    /// Each reading ends there.
    pub(crate) cut: Option<Arc<Cut>>,
}

/// The end of the beginning of some captures.
#[derive(Debug)]
pub(crate) struct Cut {
    /// A reading can take some thousand more.
    pub packets: u64,
    /// A reading has ended here, and not at the end of the files.
    pub is_reached: AtomicBool,
}

impl Cut {
    pub fn after(packets: u64) -> Arc<Cut> {
        Arc::new(Cut { packets, is_reached: AtomicBool::new(false) })
    }
}

impl Deref for CaptureList {
    type Target = [String];

    fn deref(&self) -> &[String] {
        &self.files
    }
}

impl CaptureList {
    /// Replaces each folder of captures by its files, and names on standard error what it leaves out. Other paths stay as they are.
    pub fn of(paths: &[String]) -> Result<CaptureList, Failure> {
        let mut files = Vec::new();
        let mut origins = Vec::new();
        for (index, path) in paths.iter().enumerate() {
            if has_captures(Path::new(path)) {
                let listing = Listing::of(Path::new(path))?;
                listing.print_left_out();
                files.extend(listing.captures.iter().map(|file| file.to_string_lossy().into_owned()));
            } else {
                files.push(path.clone());
            }
            origins.resize(files.len(), index);
        }
        Ok(CaptureList { given: paths.to_vec(), files, origins, cut: None })
    }

    pub fn of_path(path: &str) -> Result<CaptureList, Failure> {
        CaptureList::of(&[path.into()])
    }

    /// The first path that the user gave, for a message.
    pub fn name(&self) -> &str {
        self.given.first().map_or("", String::as_str)
    }

    /// The paths as the user gave them.
    pub fn given(&self) -> &[String] {
        &self.given
    }

    /// For each file, the index of the given path that it comes from.
    pub fn origins(&self) -> &[usize] {
        &self.origins
    }

    /// Whether it is more than one named file, and so stands for all that a vendor or a recorder has delivered.
    pub fn is_delivery(&self) -> bool {
        self.files.len() > 1 || self.files != self.given
    }

    /// The shortest arguments that give the same files. A pattern such as `day/*` becomes its folder.
    pub fn arguments(&self) -> Vec<String> {
        /// A user has typed so many names, and would miss them.
        const TYPED_MAX: usize = 4;

        let has_same_files = |folder: &PathBuf| {
            let own: HashSet<&Path> = self.files.iter().map(|file| without_dot(Path::new(file))).collect();
            Listing::of(folder).is_ok_and(|all| own == all.captures.iter().map(|file| without_dot(file)).collect())
        };
        match common_folder(&self.given).filter(|_| self.given.len() > TYPED_MAX).filter(has_same_files) {
            Some(folder) => vec![folder.to_string_lossy().into_owned()],
            None => self.given.clone(),
        }
    }
}

fn without_dot(path: &Path) -> &Path {
    path.trim_prefix(".")
}

/// The deepest folder that contains all of these paths. `None` if that is the root, or if only some paths are absolute.
pub fn common_folder(paths: &[impl AsRef<Path>]) -> Option<PathBuf> {
    let mut above = paths.first()?.as_ref().ancestors().skip(1);
    let folder = above.find(|folder| paths.iter().all(|path| path.as_ref().starts_with(folder)))?;

    if !folder.as_os_str().is_empty() {
        return folder.parent().map(|_| folder.into());
    }
    paths.iter().all(|path| path.as_ref().is_relative() && !path.as_ref().starts_with("..")).then(|| ".".into())
}

/// Whether the path is a folder with a capture in it or in a subfolder, and is no store.
pub fn has_captures(path: &Path) -> bool {
    any_capture(path).is_some()
}

/// One capture of such a folder.
pub fn any_capture(path: &Path) -> Option<PathBuf> {
    if !path.is_dir() || is_own_folder(path) {
        return None;
    }

    let mut walk = Walk::new(path);
    let mut probes_left = PROBES_MAX;
    while let Some(folder) = walk.next_folder() {
        let entries = walk.entries(&folder).unwrap_or_default();
        let visible = || entries.iter().filter(|entry| !is_hidden(entry));

        // Names come first, because they need no file to be opened.
        let files = Vec::from_iter(visible().filter(|entry| !entry.is_dir()).take(probes_left));
        let named = visible().filter(|entry| has_capture_name(entry));
        if let Some(capture) = named.chain(files.iter().copied()).find(|file| content(file) == Content::Capture) {
            return Some(capture.clone());
        }
        probes_left -= files.len();

        walk.descend(visible().filter(|entry| entry.is_dir() && !is_own_folder(entry)).cloned().collect());
    }
    None
}

/// The folders that remain to be read, depth first and in the order of their names.
struct Walk {
    waiting: Vec<PathBuf>,
    /// Devices and inodes. A link can lead to a folder a second time, or to one above it.
    seen: HashSet<(u64, u64)>,
    entries: usize,
}

impl Walk {
    fn new(top: &Path) -> Walk {
        Walk { waiting: vec![top.into()], seen: HashSet::new(), entries: 0 }
    }

    fn is_over_limit(&self) -> bool {
        self.entries > ENTRIES_MAX
    }

    fn next_folder(&mut self) -> Option<PathBuf> {
        while !self.is_over_limit() {
            let folder = self.waiting.pop()?;
            if folder.metadata().ok().is_none_or(|own| self.seen.insert((own.dev(), own.ino()))) {
                return Some(folder);
            }
        }
        None
    }

    fn entries(&mut self, folder: &Path) -> std::io::Result<Vec<PathBuf>> {
        let entries = fs::read_dir(folder)?.take(ENTRIES_MAX + 1 - self.entries);
        let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
        self.entries += paths.len();
        paths.sort_unstable();
        Ok(paths)
    }

    fn descend(&mut self, subfolders: Vec<PathBuf>) {
        self.waiting.extend(subfolders.into_iter().rev());
    }
}

/// The entries of a folder of captures.
#[derive(Default)]
struct Listing {
    captures: Vec<PathBuf>,
    /// Hidden entries, and files of another kind.
    others: Vec<PathBuf>,
    stores: Vec<PathBuf>,
    /// Subfolders of a folder that has captures itself. They often hold copies, or the output of an earlier command.
    beside_captures: Vec<PathBuf>,
}

impl Listing {
    fn of(top: &Path) -> Result<Listing, Failure> {
        let mut listing = Listing::default();
        let mut walk = Walk::new(top);
        while let Some(folder) = walk.next_folder() {
            match walk.entries(&folder) {
                Ok(_) if walk.is_over_limit() => {
                    let top = top.display();
                    return Err(Failure::usage(format!("{top} has more than {ENTRIES_MAX} files: give a part of it")));
                }
                Ok(entries) => walk.descend(listing.add(entries)),
                // It can have captures. The reader fails to open it, and so reports the input as incomplete.
                Err(_) => listing.captures.push(folder),
            }
        }
        Ok(listing)
    }

    /// Adds the entries of one folder. Returns the subfolders to read.
    fn add(&mut self, entries: Vec<PathBuf>) -> Vec<PathBuf> {
        let mut has_capture = false;
        let mut subfolders = Vec::new();
        for entry in entries {
            let list = match () {
                () if is_hidden(&entry) => &mut self.others,
                () if entry.is_dir() && is_own_folder(&entry) => &mut self.stores,
                () if entry.is_dir() => &mut subfolders,
                () => match content(&entry) {
                    Content::Capture => {
                        has_capture = true;
                        &mut self.captures
                    }
                    // The reader reports it, and the input as incomplete.
                    Content::Unreadable => &mut self.captures,
                    Content::Other => &mut self.others,
                },
            };
            list.push(entry);
        }

        if has_capture {
            self.beside_captures.append(&mut subfolders);
        }
        subfolders
    }

    fn print_left_out(&self) {
        let reasons = [
            (&self.others, "hidden, or no capture file"),
            (&self.stores, "sluice reads no captures from a store"),
            (
                &self.beside_captures,
                "a subfolder is read only if the folder above it has no capture, or if you name it",
            ),
        ];
        for (paths, why) in reasons {
            let [first, more @ ..] = &paths[..] else { continue };
            let more = if more.is_empty() { String::new() } else { format!(" and {} more", more.len()) };
            let hides_captures =
                std::ptr::eq(paths, &self.beside_captures) && paths.iter().any(|path| has_captures(path));
            let level = if hides_captures { "warning: " } else { "" };
            eprintln!("sluice: {level}left out {}{more}: {why}", first.display());
        }
    }
}

/// Only root can read `lost+found`, and each disk with ext4 has one.
fn is_hidden(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b".") || name == "lost+found")
}

#[derive(PartialEq, Eq)]
enum Content {
    /// By its name or by its first bytes.
    Capture,
    /// A file without permission, or a broken link.
    Unreadable,
    Other,
}

fn content(path: &Path) -> Content {
    match path.metadata() {
        Ok(file) if !file.is_file() => Content::Other,
        _ if has_capture_name(path) => Content::Capture,
        // The files of /proc have no length, and reading some of them blocks.
        Ok(file) if file.len() == 0 => Content::Other,
        _ => match FileSource::open(&path.to_string_lossy()) {
            Ok(_) => Content::Capture,
            Err(SourceError::Format { .. } | SourceError::Empty { .. }) => Content::Other,
            Err(_) => Content::Unreadable,
        },
    }
}

pub fn has_capture_name(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_packing = |ending: &&str| ["gz", "zst", "xz", "lzma", "lz", "bz2", "lz4"].contains(ending);
    let ending = name.rsplit('.').find(|ending| !is_packing(ending)).unwrap_or_default();
    // tcpdump appends a number to each rotated file.
    ["pcap", "pcapng", "cap", "erf"].contains(&ending.trim_end_matches(|c: char| c.is_ascii_digit()))
}
