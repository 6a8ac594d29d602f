//! Reads captures into a survey, and finds their copies. The second reading reports damage.

use sluice_base::units::Side;
use sluice_base::wire::framing::segment::{Segment, SessionKey};
use sluice_base::wire::packet::UdpView;
use sluice_base::wire::template::{Template, Untagged};
use sluice_capture::source::file::FilePacket;
use sluice_capture::source::file::cursor::Cursor;
use sluice_feed::channels::{Origin, Survey};
use sluice_feed::copies::{CopyScanner, Seat};
use sluice_feed::groups::Groups;

use super::route;
use crate::offline::inputs::Merge;
use crate::offline::known_paths::KnownPaths;
use crate::offline::protocol::Transport;
use crate::offline::segments::Frames;

/// Most templates. The largest feeds have some hundred groups.
const TEMPLATES: usize = 1024;
/// Making a template costs as much as some packets. So only one of so many packets without a template gets one.
/// It is a prime, so that paths which take turns all get theirs.
const PACKETS_PER_TEMPLATE: u32 = 61;

/// Counts the packets of a first reading.
trait Notes {
    /// Where the packets of one path and session are counted.
    type Known: Copy;
    /// Whether that differs between the sessions of a path.
    const BY_SESSION: bool;

    /// Counts any packet. `None` if its path is beyond a limit.
    fn any(&mut self, segment: Segment<'_>, view: &UdpView<'_>, packet: &FilePacket<'_>) -> Option<Self::Known>;

    fn known(&mut self, known: &Self::Known, segment: Segment<'_>, capture_ns: i64);
}

/// The notes of an input with one side.
struct OneSide<'a> {
    survey: &'a mut Survey,
    side: Side,
}

impl Notes for OneSide<'_> {
    /// The index of the origin in the survey.
    type Known = usize;
    const BY_SESSION: bool = false;

    fn any(&mut self, segment: Segment<'_>, view: &UdpView<'_>, packet: &FilePacket<'_>) -> Option<usize> {
        self.survey.begins_file = packet.index == 0;
        self.survey.note(self.side, Origin::Group(view.to()), &segment, packet.capture_ns)
    }

    #[inline(always)]
    fn known(&mut self, origin: &usize, segment: Segment<'_>, capture_ns: i64) {
        self.survey.note_at(*origin, self.side, &segment, capture_ns);
    }
}

/// The notes of an input that may have both sides. Each group has a place of its own.
pub(super) struct BothSides {
    pub survey: Survey,
    pub groups: Groups,
    pub copies: CopyScanner,
}

#[derive(Clone, Copy)]
struct KnownCopy {
    /// The index in the survey.
    origin: usize,
    /// The key with the place of its group.
    session: SessionKey,
    seat: Seat,
}

impl Notes for BothSides {
    type Known = KnownCopy;
    const BY_SESSION: bool = true;

    fn any(&mut self, segment: Segment<'_>, view: &UdpView<'_>, packet: &FilePacket<'_>) -> Option<KnownCopy> {
        self.survey.begins_file = packet.index == 0;
        let origin = self.survey.note(Side::A, Origin::Group(view.to()), &segment, packet.capture_ns);
        let session = segment.session.in_group(self.groups.place(view.to()));
        let seat = self.copies.seat(session, &route(view, packet.interface, 0))?;
        self.copies.on_seated(seat, &Segment { session, ..segment }, packet.capture_ns);
        Some(KnownCopy { origin: origin?, session, seat })
    }

    #[inline(always)]
    fn known(&mut self, known: &KnownCopy, segment: Segment<'_>, capture_ns: i64) {
        self.survey.note_at(known.origin, Side::A, &segment, capture_ns);
        self.copies.on_seated(known.seat, &Segment { session: known.session, ..segment }, capture_ns);
    }
}

pub fn survey(survey: &mut Survey, side: Side, files: Merge, transport: Transport) {
    read(&mut OneSide { survey, side }, files, transport);
}

/// Also returns the frames of the general path. They are all frames if the input has no feed.
pub(super) fn both_sides(copies: CopyScanner, files: Merge, transport: Transport) -> (BothSides, Frames) {
    let mut notes = BothSides { survey: Survey::default(), groups: Groups::default(), copies };
    let frames = read(&mut notes, files, transport);
    notes.copies.finish();
    (notes, frames)
}

/// The frames of one path.
#[derive(Clone, Copy)]
struct Usual<K> {
    template: Template,
    tags: u64,
    interface: u32,
    session: SessionKey,
    known: K,
}

struct Reading<'a, N: Notes> {
    notes: &'a mut N,
    transport: Transport,
    frames: Frames,
    paths: KnownPaths<N::Known>,
    /// By [`slot`].
    usual: Vec<Option<Usual<N::Known>>>,
    /// Packets of known paths that were not usual.
    others: u32,
}

fn read(notes: &mut impl Notes, mut files: Merge, transport: Transport) -> Frames {
    let usual = vec![None; TEMPLATES];
    let mut reading =
        Reading { notes, transport, frames: Frames::default(), paths: KnownPaths::default(), usual, others: 0 };
    files.advance();
    while let Some(first) = files.head() {
        reading.note(&first);
        let skipped = files.cursor().map(|cursor| reading.follow(cursor, &first).skipped());
        skipped.into_iter().filter(|skipped| skipped.packets > 0).for_each(|skipped| files.skip(skipped));
        files.advance();
    }
    files.finish();
    reading.frames
}

/// The hash of a frame's path, below [`TEMPLATES`].
#[inline(always)]
fn slot(frame: Untagged<'_>, interface: u32) -> usize {
    let source = u32::from_le_bytes(*frame.summed().first_chunk().expect("whole headers"));
    let key = frame.destination() ^ u64::from(source) << 16 ^ frame.tags >> 12 ^ u64::from(interface);
    (key.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - TEMPLATES.ilog2())) as usize
}

impl<N: Notes> Reading<'_, N> {
    /// Notes the packets after `first`, as far as the cursor goes.
    #[inline(never)]
    fn follow<'a>(&mut self, mut cursor: Cursor<'a>, first: &FilePacket<'_>) -> Cursor<'a> {
        while cursor.advance().is_some() {
            let Cursor { frame: data, capture_ns, interface, .. } = cursor;
            if self.note_usual(data, interface, capture_ns).is_none() {
                // The index only shows that this is not the first packet of the file.
                let (original_bytes, index) = (data.len() as u32, first.index + 1);
                self.note(&FilePacket { data, original_bytes, capture_ns, interface, index, ..*first });
            }
        }
        cursor
    }

    #[inline(always)]
    fn note_usual(&mut self, frame: &[u8], interface: u32, capture_ns: i64) -> Option<()> {
        let untagged = Untagged::of(frame)?;
        let usual = self.usual[slot(untagged, interface)].as_ref()?;
        (usual.tags == untagged.tags && usual.interface == interface).then_some(())?;
        usual.session.protocol.specialise(
            #[inline(always)]
            |protocol| {
                usual.template.matches(untagged, protocol).then_some(())?;
                (self.transport.of(untagged.payload())? == protocol).then_some(())?;
                let segment = protocol.only_segment(untagged.payload())?;
                (!N::BY_SESSION || segment.session.words() == usual.session.words()).then_some(())?;
                self.notes.known(&usual.known, segment, capture_ns);
                Some(())
            },
        )
    }

    #[inline(never)]
    fn note(&mut self, packet: &FilePacket<'_>) {
        let Reading { notes, transport, frames, paths, usual, others } = self;
        let is_known = paths.take(
            (packet, 0),
            *transport,
            #[inline(always)]
            |known, segment, _| {
                if others.is_multiple_of(PACKETS_PER_TEMPLATE) {
                    add_usual(usual, packet, segment.session, known);
                }
                *others = others.wrapping_add(1);
                notes.known(&known, segment, packet.capture_ns);
                Some(())
            },
        );
        if is_known.is_none() {
            frames.datagram(packet.data, packet.link, *transport, true, |segment, view| {
                if let Some(known) = notes.any(segment, view, packet) {
                    paths.learn(view, (packet.interface, 0), &segment.session, known);
                }
                Ok(())
            });
        }
    }
}

#[cold]
fn add_usual<K>(usual: &mut [Option<Usual<K>>], packet: &FilePacket<'_>, session: SessionKey, known: K) {
    let Some((untagged, template)) = Untagged::of(packet.data).zip(Template::of(packet.data, session.protocol)) else {
        return;
    };
    let interface = packet.interface;
    usual[slot(untagged, interface)] = Some(Usual { template, tags: untagged.tags, interface, session, known });
}
