//! One reading of the input of `feed gaps`.

use std::net::SocketAddr;
use std::ops::RangeInclusive;

use foldhash::HashMap;
use sluice_base::units::{CaptureClock, Side};
use sluice_base::wire::framing::marks::Point;
use sluice_base::wire::framing::segment::{Segment, SessionKey};
use sluice_base::wire::packet::{self, LinkType, PacketReason};
use sluice_capture::checksums::Checksums;
use sluice_capture::source::file::FilePacket;
use sluice_feed::channels::{Channels, Origin, Survey};
use sluice_feed::copies::{CopyScanner, Seat};
use sluice_feed::gap::GapSettings;
use sluice_feed::groups::Groups;
use sluice_feed::intervals::Range;
use sluice_runtime::config::Trailer;

use super::Settings;
use super::load::Load;
use super::verdict::Harmed;
use crate::offline::Failure;
use crate::offline::gap_rows::RANGES_MAX;
use crate::offline::inputs::{self, Inputs};
use crate::offline::known_paths::KnownPaths;
use crate::offline::protocol::Transport;
use crate::offline::segments::{Frames, STREAMS_MAX};
use crate::offline::sides::route;

/// A packet to a group of resent packets.
pub struct Resent {
    pub group: SocketAddr,
    pub session: SessionKey,
    pub range: Range,
    pub capture_ns: i64,
}

/// Where the packets of one path are counted.
#[derive(Clone, Copy)]
struct Known {
    /// The group in their keys.
    place: u16,
    seat: Seat,
    /// Their places in the survey, among the bursts and among the checksums.
    heard: Option<usize>,
    load: usize,
    summed: Option<u16>,
}

/// Collects the results while the frames are read.
pub struct Scan<'a> {
    pub scanner: CopyScanner,
    /// One for each file, or one for the interface.
    pub frames: Vec<Frames>,
    /// For files that cover the same time: the first file of each lane.
    pub lanes: HashMap<u32, usize>,
    /// As it was given or detected.
    pub protocol: Transport,
    pub settings: &'a Settings,
    /// The channels, if an earlier reading has found them. Without them, each group has a place of its own in `groups`.
    known: Option<Channels>,
    pub groups: Groups,
    pub survey: Survey,
    /// The first [`RANGES_MAX`] of them.
    pub resent: Vec<Resent>,
    /// Of the asked time.
    pub bursts: Load,
    /// Each end mark.
    pub marks: Vec<(SessionKey, Point)>,
    asked: RangeInclusive<i64>,
    pub harmed: Harmed,
    checksums: Checksums,
    paths: KnownPaths<Known>,
}

impl<'a> Scan<'a> {
    pub fn new(settings: &'a Settings, protocol: Transport, known: Option<Channels>) -> Scan<'a> {
        let mut limits = GapSettings { gaps_max: RANGES_MAX, streams_max: STREAMS_MAX, ..GapSettings::default() };
        limits.doubt.jump_max = settings.jump_max;
        let (scanner, frames) = (CopyScanner::new(limits), vec![Frames::default(); settings.files.len().max(1)]);
        let (lanes, groups, survey, resent, bursts, marks, harmed, paths) = Default::default();
        // No more lanes than files are open.
        let checksums = Checksums::new(frames.iter().map(|_| settings.trailer.map(Trailer::format)));
        let (from, to) = settings.question.times.unwrap_or((i64::MIN, i64::MAX));
        Scan {
            asked: from..=to,
            scanner,
            frames,
            lanes,
            protocol,
            settings,
            known,
            groups,
            survey,
            resent,
            bursts,
            marks,
            harmed,
            checksums,
            paths,
        }
    }

    pub fn read_files(&mut self) -> Result<Inputs, Failure> {
        Ok(inputs::open(&self.settings.files, self.settings.trailer)?.checking_clocks(self.protocol).run(
            #[inline(always)]
            |from| self.packet(from.packet, from.file, from.lane),
        ))
    }

    /// Counts a frame. One of a known path needs no look-up.
    #[inline(always)]
    fn packet(&mut self, packet: FilePacket<'_>, file: usize, lane: u32) {
        let (Scan { scanner, survey, bursts, marks, asked, harmed, checksums, paths, protocol, .. }, capture_ns) =
            (&mut *self, packet.capture_ns);
        survey.is_second_file = lane > 0;
        let is_known = paths.take(
            (&packet, lane),
            *protocol,
            #[inline(always)]
            |Known { place, seat, heard, load, summed }, mut segment, _| {
                if let Some(at) = heard {
                    survey.note_at(at, Side::A, &segment, capture_ns);
                }
                if packet.stamped && asked.contains(&capture_ns) {
                    bursts.packet(load, capture_ns, segment.count, packet.original_bytes);
                }
                segment.session = segment.session.in_group(place);
                scanner.on_seated(seat, &segment, capture_ns);
                note_mark(marks, &segment, capture_ns);
                let is_damaged = summed.is_some_and(|at| checksums.is_damaged_at(at, lane as usize, &packet));
                if is_damaged && segment.count > 0 && asked.contains(&capture_ns) {
                    harmed.note(false, true, capture_ns);
                }
                Some(())
            },
        );
        match is_known {
            Some(()) => self.frames[file].add_known(1),
            None => self.any_packet(packet, file, lane),
        }
    }

    #[inline(never)]
    fn any_packet(&mut self, packet: FilePacket<'_>, file: usize, lane: u32) {
        let Scan {
            scanner,
            frames,
            lanes,
            settings,
            known,
            groups,
            survey,
            resent,
            bursts,
            marks,
            checksums,
            paths,
            ..
        } = self;
        let is_damaged = checksums.is_damaged(lane as usize, &packet);
        survey.begins_file = packet.index == 0;
        let (mut messages, mut group, capture_ns) = (0, None, packet.capture_ns);
        frames[file].datagram(packet.data, packet.link, self.protocol, true, |mut segment, view| {
            let (to, session) = (view.to(), segment.session);
            messages += segment.count;
            if packet.stamped {
                group = Some(bursts.place(to));
            }
            if lane > 0 || lanes.is_empty() {
                lanes.entry(lane).or_insert(file);
            }
            let (heard, place) = match known {
                Some(channels) => (None, channels.channel(Side::A, Origin::Group(to), session.protocol).number),
                None => (survey.note(Side::A, Origin::Group(to), &segment, capture_ns), groups.place(to)),
            };
            segment.session = session.in_group(place);
            if settings.named.is_resent(to) {
                let end = segment.end().filter(|_| segment.count > 0 && resent.len() < RANGES_MAX);
                let range = end.map(|end| Range { first: segment.first, last: end - 1 });
                resent.extend(range.map(|range| Resent { group: to, session, range, capture_ns }));
            } else if let Some(seat) = scanner.seat(segment.session, &route(view, packet.interface, lane)) {
                scanner.on_seated(seat, &segment, capture_ns);
                note_mark(marks, &segment, capture_ns);
                if let Some(load) = group {
                    let known = Known { place, seat, heard, load, summed: checksums.place(lane as usize, &packet) };
                    paths.learn(view, (packet.interface, lane), &session, known);
                }
            }
            Ok(())
        });
        if let Some(group) = group.filter(|_| self.asked.contains(&capture_ns)) {
            bursts.packet(group, capture_ns, messages, packet.original_bytes);
        }
        let is_cut = || matches!(packet::udp(packet.data, packet.link), Err(PacketReason::Truncated));
        let counts = messages > 0 && self.asked.contains(&capture_ns);
        let is_cut = counts && is_cut();
        if is_cut || (counts && is_damaged) {
            self.harmed.note(is_cut, is_damaged, capture_ns);
        }
    }

    /// Counts a frame of an interface.
    pub fn live(&mut self, data: &[u8], link: LinkType, capture_ns: i64, clock: CaptureClock) {
        let (original_bytes, stamped, interface, section, index) = (data.len() as u32, true, 0, 0, 0);
        let packet = FilePacket { data, original_bytes, capture_ns, clock, stamped, interface, section, link, index };
        self.packet(packet, 0, 0);
    }
}

#[inline(always)]
fn note_mark(marks: &mut Vec<(SessionKey, Point)>, segment: &Segment<'_>, at_ns: i64) {
    if segment.is_end_mark() {
        marks.extend(segment.end().map(|next| (segment.session, Point { next, at_ns })));
    }
}
