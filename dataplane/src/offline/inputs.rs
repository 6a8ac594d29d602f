//! Reads several capture files as one input, in the order of their first timestamps. Merges files that cover the same time.
//!
//! After an error, damage or a signal, all packets read before still count. [`Inputs`] reports what is missing.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use sluice_base::sys::process::{privilege, stop};
use sluice_base::units::NANOS_PER_SECOND;
use sluice_base::wire::packet;
use sluice_base::wire::packet::trailer::TrailerFaults;
use sluice_capture::source::file::cursor::{Cursor, Skipped};
use sluice_capture::source::file::{FilePacket, FileSource, SourceError};
use sluice_capture::source::times::WrongTimes;
use sluice_feed::recognise::Sample;
use sluice_runtime::config::Trailer;

pub use super::capture_file::is_pipe;
use super::capture_file::{CaptureFile, FileDamage, has_cpus, print_damage};
use super::file_clock::{self, FileClock, OtherClock};
use super::folder::{CaptureList, Cut};
use super::protocol::Transport;
use super::segments::{self, PROGRESS_PACKETS};
use super::{Exit, Failure};
use crate::appliance::import_inputs::ImportInputs;

/// Most files that are open at the same time. A later file waits until another one ends.
/// OPRA has 192 groups, and a recorder's next file can begin before the last one has ended.
const OPEN_MAX: usize = 512;
/// Most open files that get a thread to read ahead. Each thread has 2 MiB of buffers.
const THREADS_MAX: usize = 64;
/// The first frames of a file, which show its protocol and its groups.
const FIRST_FRAMES: u64 = 1_000;
/// A file's clock is compared with the venue's in so many first frames, and then once for each step of the progress bar.
const CLOCK_FRAMES: u64 = 64;
/// A timestamp that differs more than this from the two before it does not change the order of the files.
const WILD_NS: i64 = 3_600 * NANOS_PER_SECOND;

/// The result of reading the files.
#[derive(Debug, Default)]
pub struct Inputs {
    /// The files in the order in which they were read, if this is another order.
    pub reordered: Option<Vec<String>>,
    /// Damage in files that were read.
    pub damage: Vec<FileDamage>,
    /// Files that could not be read at all, and the reason.
    pub unread: Vec<Unread>,
    /// Whether a signal has ended the reading.
    pub interrupted: bool,
    /// Whether [`CaptureList::cut`] has ended the reading.
    is_cut: bool,
    /// Files that were given twice. They were read once.
    pub doubled: Vec<String>,
    /// Files with frames that have no usable time of the device. These frames have the time of the file.
    pub faults: Vec<(String, TrailerFaults)>,
    /// The name and the first datagrams of each pipe.
    pub piped: Vec<(String, Vec<Sample>)>,
    /// The most files that have covered the same time.
    pub parallel_files: usize,
    /// Files without a byte.
    empty: Vec<String>,
    times: WrongTimes,
    other_clocks: Vec<OtherClock>,
    /// A file was read later than its time, because too many were open.
    has_waited: bool,
}

/// A file that could not be read at all.
#[derive(Clone, Debug, serde::Serialize)]
pub struct Unread {
    pub file: String,
    pub why: String,
}

impl Inputs {
    /// Whether the complete input was read.
    pub fn complete(&self) -> bool {
        self.damage.is_empty() && self.unread.is_empty() && !self.interrupted && !self.has_waited
    }

    fn has_stopped(&self) -> bool {
        self.interrupted || self.is_cut
    }

    /// Reports on standard error what is missing. Returns the exit code.
    pub fn report(&self) -> Exit {
        self.report_files();
        if self.interrupted {
            eprintln!("sluice: interrupted: the report covers what was read until then");
        }
        if self.complete() { Exit::Done } else { Exit::Damage }
    }

    /// Reports on standard error the faults of the files.
    pub fn report_files(&self) {
        if self.has_waited {
            eprintln!(
                "sluice: more than {OPEN_MAX} files cover the same time, so some were read out of order: give a part of the channels at a time"
            );
        }
        if !self.empty.is_empty() {
            eprintln!("sluice: empty files are left out: {}", listed(&self.empty));
        }
        for file in &self.doubled {
            eprintln!("sluice: {file}: given twice; it is read once");
        }
        if let Some(line) = self.times.line() {
            eprintln!("sluice: {line}");
        }
        if let Some(line) = file_clock::warning(&self.other_clocks) {
            eprintln!("sluice: warning: {line}");
        }
        self.faults.iter().for_each(|(file, faults)| segments::print_trailer(file, faults));
        print_damage(&self.damage);
        for unread in &self.unread {
            eprintln!("sluice: {} (not read)", unread.why);
        }
    }
}

/// A short text for a long list.
fn listed(files: &[String]) -> String {
    const LISTED_MAX: usize = 12;
    let more = files.len().saturating_sub(LISTED_MAX);
    let first = files.iter().take(LISTED_MAX).cloned().collect::<Vec<_>>().join(", ");
    if more > 0 { format!("{first} and {more} more") } else { first }
}

/// A packet and the file it came from.
pub struct Packet<'a> {
    pub packet: FilePacket<'a>,
    /// The position of the file on the command line.
    pub file: usize,
    /// Files that have a group at the same time have different lanes.
    pub lane: u32,
}

/// Opens files for a caller that takes their packets one by one. From now on, a signal ends the input.
///
/// With a `trailer`, the frames get the times that a tap or a switch wrote into them.
///
/// # Errors
/// No file can be read.
pub fn open(files: &CaptureList, trailer: Option<Trailer>) -> Result<Merge, Failure> {
    super::listen_for_stop()?;
    open_without_signals(files, trailer)
}

/// As [`open`], for a command that has no use for a part of its input. It handles signals itself.
pub fn open_without_signals(files: &CaptureList, trailer: Option<Trailer>) -> Result<Merge, Failure> {
    // The usual soft limit of 1,024 descriptors is too low for two inputs.
    if files.len() > 1 {
        privilege::raise_descriptor_limit();
    }

    let mut inputs = Inputs::default();
    let mut first_failure = None;
    let mut waiting = Vec::new();
    let mut known = HashSet::new();
    for (place, name) in files.iter().enumerate() {
        // One file can have two names.
        if !is_pipe(name) && std::fs::canonicalize(name).is_ok_and(|path| !known.insert(path)) {
            inputs.doubled.push(name.clone());
            continue;
        }
        match Waiting::new(name, place, files.len() > 1, trailer) {
            Ok(file) => waiting.push(file),
            Err(error) => {
                // tcpdump leaves an empty file if no packet came. The numbers in the other files show what is missing.
                match matches!(error, SourceError::Empty { .. }) && !is_pipe(name) {
                    true => inputs.empty.push(name.clone()),
                    false => inputs.unread.push(Unread { file: name.clone(), why: error.to_string() }),
                }
                first_failure.get_or_insert(error);
            }
        }
    }
    if let (true, Some(error)) = (waiting.is_empty(), first_failure) {
        return Err(error.into());
    }
    sort(&mut waiting);
    if !waiting.is_sorted_by_key(|file| file.place) {
        inputs.reordered = Some(waiting.iter().map(|file| file.name.clone()).collect());
    }
    let bar = segments::progress_bar(waiting.iter().map(|file| file.bytes).sum());
    Ok(Merge {
        waiting: waiting.into_iter(),
        open: Vec::new(),
        order: BinaryHeap::new(),
        current: None,
        is_alone: false,
        reads_ahead: has_cpus(2),
        trailer,
        clock_protocol: None,
        inputs,
        bar,
        read: 0,
        packets: 0,
        cut: files.cut.clone(),
    })
}

/// Sorts by first timestamp. A file without one stays after the file that was given before it.
fn sort(files: &mut [Waiting]) {
    let mut before = i64::MIN;
    for file in files.iter_mut() {
        file.first_ns = file.first_ns.or((before > i64::MIN).then_some(before));
        before = file.first_ns.unwrap_or(before);
    }
    files.sort_by_key(|file| file.first_ns);
}

/// A file that waits.
struct Waiting {
    name: String,
    place: usize,
    first_ns: Option<i64>,
    bytes: Option<u64>,
    /// Already open, if it cannot be opened twice.
    open: Option<Box<Open>>,
}

impl Waiting {
    fn new(name: &str, place: usize, several: bool, trailer: Option<Trailer>) -> Result<Waiting, SourceError> {
        let mut open = Open::new(name, place, trailer)?;
        let bytes = open.file.source.progress().1;
        let mut first_ns = None;
        if several {
            open.advance();
            if let Some(error) = open.file.failed.take() {
                return Err(error);
            }
            first_ns = open.file.head().filter(|head| head.stamped).map(|head| head.capture_ns);
        }
        // With a thousand files, most are closed again.
        let keep = !several || is_pipe(name);
        Ok(Waiting { name: name.to_string(), place, first_ns, bytes, open: keep.then(|| Box::new(open)) })
    }
}

struct Open {
    file: CaptureFile,
    place: usize,
    lane: u32,
    /// The present time of the file, and its last timestamp.
    now_ns: i64,
    last_ns: i64,
    times: WrongTimes,
    samples: Vec<Sample>,
    clock: Option<FileClock>,
    /// The number of the next packet that is a sample.
    next_sample: u64,
    /// Those of its first frames. `None` if they are unknown.
    groups: OnceCell<Option<HashSet<SocketAddr>>>,
}

/// The place of an open file among the others. The order of the fields is that of the packets.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    now_ns: i64,
    place: usize,
    /// The index among the open files.
    at: usize,
}

impl Open {
    fn new(name: &str, place: usize, trailer: Option<Trailer>) -> Result<Open, SourceError> {
        let file = CaptureFile::open(name, trailer)?;
        Ok(Open {
            file,
            place,
            lane: 0,
            now_ns: i64::MIN,
            last_ns: i64::MIN,
            times: WrongTimes::default(),
            samples: Vec::new(),
            clock: None,
            next_sample: 0,
            groups: OnceCell::new(),
        })
    }

    fn turn(&self, at: usize) -> Reverse<Turn> {
        Reverse(Turn { now_ns: self.now_ns, place: self.place, at })
    }

    /// Whether each packet is still a sample.
    fn is_sampled(&self) -> bool {
        self.file.source.packets() <= if self.file.pipe { FIRST_FRAMES } else { CLOCK_FRAMES }
    }

    /// Reads the next packet.
    fn advance(&mut self) {
        self.file.advance();
        if self.file.source.packets() >= self.next_sample {
            self.sample();
        }
        if let Some(head) = self.file.head().filter(|head| head.stamped) {
            self.set_time(head.capture_ns);
        }
    }

    #[cold]
    fn sample(&mut self) {
        let Some(head) = self.file.head() else { return };
        if let Some(clock) = &mut self.clock {
            clock.note(&head);
        }

        if !self.is_sampled() {
            self.next_sample = self.file.source.packets() + PROGRESS_PACKETS;
        } else if self.file.pipe {
            self.samples.extend(packet::udp(head.data, head.link).map(|view| Sample::of(&view, head.capture_ns)));
        }
    }

    /// The destinations of the first frames. They are read separately, so a pipe has none.
    fn groups(&self) -> Option<&HashSet<SocketAddr>> {
        let read = || {
            let mut source = (!self.file.pipe).then(|| FileSource::open(self.file.source.name()))?.ok()?;
            let mut groups = HashSet::new();
            while source.packets() < FIRST_FRAMES
                && let Ok(Some(frame)) = source.next()
            {
                groups.extend(packet::udp_or_cut(frame.data, frame.link).map(|datagram| datagram.view.to()));
            }
            Some(groups)
        };
        self.groups.get_or_init(read).as_ref()
    }

    /// Whether both files can have copies of one packet.
    fn shares_group(&self, other: &Open) -> bool {
        self.groups().zip(other.groups()).is_none_or(|(own, theirs)| !own.is_disjoint(theirs))
    }

    /// Updates the time of the file. A single wrong timestamp does not change it.
    fn set_time(&mut self, capture_ns: i64) {
        let far = |from: i64| from != i64::MIN && capture_ns.abs_diff(from) > WILD_NS as u64;
        if !far(self.now_ns) || !far(self.last_ns) {
            self.now_ns = capture_ns;
        }
        self.last_ns = capture_ns;
    }
}

/// The files in their order. Some are open.
pub struct Merge {
    waiting: std::vec::IntoIter<Waiting>,
    open: Vec<Open>,
    /// The open files, with the earliest on top. Only that one advances, so only its time can be out of date.
    order: BinaryHeap<Reverse<Turn>>,
    /// The open file of [`Merge::head`].
    current: Option<usize>,
    /// That file is the last one.
    is_alone: bool,
    /// Each large file gets a thread that reads and decompresses it.
    pub reads_ahead: bool,
    trailer: Option<Trailer>,
    /// The protocol by whose send times the clock of each file is checked.
    clock_protocol: Option<Transport>,
    inputs: Inputs,
    bar: indicatif::ProgressBar,
    /// Compressed bytes of files that have ended.
    read: u64,
    /// Their packets.
    packets: u64,
    cut: Option<Arc<Cut>>,
}

impl Merge {
    /// Makes the result warn of files whose clock is far from the venue's.
    pub fn checking_clocks(self, protocol: Transport) -> Merge {
        Merge { clock_protocol: Some(protocol), ..self }
    }

    /// Reads every packet.
    pub fn run(mut self, mut take: impl FnMut(Packet<'_>)) -> Inputs {
        while let Some(at) = self.earliest() {
            let alone = self.has_one_left();
            if !self.go_on(at, alone, &mut take) {
                self.end(at);
            }
        }
        self.finish()
    }

    /// Whether only one file remains, and its packets need no further look.
    fn has_one_left(&self) -> bool {
        matches!(&self.open[..], [open] if !open.is_sampled()) && self.waiting.as_slice().is_empty()
    }

    /// The open file with the earliest packet. Opens files when their time comes.
    fn earliest(&mut self) -> Option<usize> {
        if let Some(mut top) = self.order.peek_mut() {
            top.0.now_ns = self.open[top.0.at].now_ns;
        }

        while !self.inputs.has_stopped() {
            let next_ns = self.waiting.as_slice().first().map(|file| file.first_ns.unwrap_or(i64::MIN));
            let earliest = self.order.peek().map(|top| top.0.at);
            match (earliest, next_ns) {
                (Some(at), Some(next_ns)) if self.open[at].now_ns <= next_ns || self.open.len() >= OPEN_MAX => {
                    self.inputs.has_waited |= self.open[at].now_ns > next_ns && next_ns > i64::MIN;
                    return earliest;
                }
                (_, Some(_)) => self.begin(),
                (_, None) => return earliest,
            }
        }
        None
    }

    /// Goes to the next packet; at the beginning, to the first one.
    #[inline(always)]
    pub fn advance(&mut self) {
        // The last file needs no clock and no comparison with others.
        if let (true, [Open { file, times, .. }]) = (self.is_alone, &mut self.open[..])
            && !(file.source.packets() + 1).is_multiple_of(PROGRESS_PACKETS)
        {
            file.head().inspect(|head| times.note(head));
            file.advance();
            if file.head().is_none() {
                self.end(0);
                (self.current, self.is_alone) = (None, false);
            }
        } else {
            self.advance_any();
        }
    }

    #[inline(never)]
    fn advance_any(&mut self) {
        if let Some(at) = self.current
            && !self.go_on(at, false, &mut |_| ())
        {
            self.end(at);
        }
        self.current = self.earliest();
        self.is_alone = self.current.is_some() && self.has_one_left();
    }

    /// The current packet; `None` at the end.
    #[inline(always)]
    pub fn head(&self) -> Option<FilePacket<'_>> {
        self.open[self.current?].file.head()
    }

    /// A cursor at the current packet, while no other file covers the same time.
    pub fn cursor(&self) -> Option<Cursor<'_>> {
        let ([open], false) = (&self.open[..], self.inputs.has_stopped()) else { return None };
        if open.clock.is_some() && open.file.source.packets() < CLOCK_FRAMES {
            return None;
        }

        let mut cursor = open.file.source.cursor(&self.head()?)?;
        cursor.until_ns = self.waiting.as_slice().first().map_or(Some(i64::MAX), |next| next.first_ns)?;
        Some(cursor)
    }

    /// Makes the packet of a cursor the current one.
    pub fn skip(&mut self, skipped: Skipped) {
        let open = &mut self.open[0];
        open.file.head().inspect(|head| open.times.note(head));
        open.times.skip_to(skipped.last_ns);
        open.last_ns = skipped.last_ns;
        let before = open.file.source.packets();
        open.file.source.skip(skipped);
        open.advance();
        if open.file.source.packets() / PROGRESS_PACKETS > before / PROGRESS_PACKETS {
            self.show_progress(0);
            self.is_alone &= !self.inputs.has_stopped();
        }
    }

    /// The lane of the current packet.
    pub fn lane(&self) -> u32 {
        self.current.map_or(0, |at| self.open[at].lane)
    }

    /// Adds the files to an import, before they are read. Waits for the first packet of a pipe.
    pub(crate) fn add_to(&mut self, import: &mut ImportInputs) {
        let mut files: Vec<Waiting> = self.waiting.by_ref().collect();
        for Waiting { name, open, .. } in &mut files {
            match open.as_mut().filter(|open| open.file.pipe) {
                Some(open) => {
                    if open.file.head().is_none() {
                        open.advance();
                    }
                    open.file.head().iter().for_each(|first| import.add_capture(name.as_ref(), first));
                }
                None => import.add_path(name.as_ref(), self.trailer),
            }
        }
        self.waiting = files.into_iter();
    }

    /// Shows no progress. Two inputs that are read at the same time need only one bar.
    pub fn hide_progress(&mut self) {
        self.bar = indicatif::ProgressBar::hidden();
    }

    /// Closes the files.
    pub fn finish(mut self) -> Inputs {
        while let Some(last) = self.open.pop() {
            self.close(last);
        }
        self.bar.finish_and_clear();
        self.inputs
    }

    /// Opens the next file, and reads its first packet.
    fn begin(&mut self) {
        let Some(file) = self.waiting.next() else { return };
        let mut open = match file.open.map_or_else(|| Open::new(&file.name, file.place, self.trailer), |open| Ok(*open))
        {
            Ok(open) => open,
            Err(error) => return self.inputs.unread.push(Unread { file: file.name, why: error.to_string() }),
        };

        // If each open file had its own lane, a group would change lanes whenever a recorder begins its next files.
        let taken =
            HashSet::<u32>::from_iter(self.open.iter().filter(|own| own.shares_group(&open)).map(|own| own.lane));
        open.lane = (0..).find(|lane| !taken.contains(lane)).expect("few lanes are taken");
        open.clock = self.clock_protocol.map(FileClock::new);
        if self.reads_ahead && self.open.len() < THREADS_MAX {
            open.file.source.read_ahead();
        }

        if open.file.head().is_none() {
            open.advance();
        }
        if open.file.head().is_none() {
            return self.close(open);
        }
        self.order.push(open.turn(self.open.len()));
        self.open.push(open);
        self.inputs.parallel_files = self.inputs.parallel_files.max(self.open.len());
    }

    /// Passes on the next packet, and reads more. If this file is `alone`, it also passes on some thousand further ones.
    /// Returns `false` if the file has ended.
    fn go_on(&mut self, at: usize, alone: bool, take: &mut impl FnMut(Packet<'_>)) -> bool {
        let open = &mut self.open[at];
        let (file, lane) = (open.place, open.lane);
        if let Some(head) = open.file.head() {
            open.times.note(&head);
            (*take)(Packet { packet: head, file, lane });
        }

        let Open { file: capture, times, .. } = open;
        let has_ended = alone
            && !capture.each(
                PROGRESS_PACKETS,
                #[inline(always)]
                |packet| {
                    times.note(&packet);
                    (*take)(Packet { packet, file, lane });
                },
            );
        if has_ended {
            return false;
        }

        open.advance();
        if alone || open.file.source.packets().is_multiple_of(PROGRESS_PACKETS) {
            self.show_progress(at);
        }
        self.open[at].file.head().is_some() && !self.inputs.has_stopped()
    }

    /// Updates the progress bar, and checks for a signal.
    fn show_progress(&mut self, at: usize) {
        let CaptureFile { source, pipe, .. } = &self.open[at].file;
        self.bar.set_position(self.read + source.progress().0);
        self.inputs.interrupted |= !pipe && stop::asked();
        if let Some(cut) = self.cut.as_ref().filter(|cut| self.packets + source.packets() >= cut.packets) {
            cut.is_reached.store(true, Ordering::Relaxed);
            self.inputs.is_cut = true;
        }
    }

    /// Removes an open file that has ended.
    fn end(&mut self, at: usize) {
        let ended = self.open.swap_remove(at);
        self.order = self.open.iter().enumerate().map(|(at, open)| open.turn(at)).collect();
        self.close(ended);
    }

    /// Closes a file, and keeps its damage.
    fn close(&mut self, Open { mut file, times, samples, clock, .. }: Open) {
        self.inputs.other_clocks.extend(clock.and_then(|clock| clock.finish(file.source.name())));
        self.inputs.piped.extend(file.pipe.then(|| (file.source.name().to_string(), samples)));
        self.inputs.times.join(times);
        self.inputs.interrupted |= stop::asked();
        self.read += file.source.progress().0;
        self.packets += file.source.packets();
        let faults = file.source.trailer_faults();
        if faults.frames() > 0 {
            self.inputs.faults.push((file.source.name().to_string(), faults));
        }
        self.inputs.damage.extend(file.damage(self.inputs.has_stopped()));
    }
}
