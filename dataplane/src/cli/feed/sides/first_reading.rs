//! Reads the captures of one side into a survey. The second reading reports damage.

use crate::capture::source::file::FilePacket;
use crate::capture::source::file::cursor::Cursor;
use crate::cli::feed::inputs::Merge;
use crate::cli::feed::known_paths::KnownPaths;
use crate::cli::feed::protocol::Transport;
use crate::cli::feed::segments::Frames;
use crate::feed::channels::{Origin, Survey};
use crate::units::Side;
use crate::wire::framing::segment::Protocol;
use crate::wire::template::{Template, Untagged};

/// Making a template costs as much as some packets. So only one of so many others replaces it.
const PACKETS_PER_TEMPLATE: u32 = 1024;

/// The frames that most packets of a file look like.
#[derive(Clone, Copy)]
struct Usual {
    template: Template,
    tags: u64,
    protocol: Protocol,
    /// Their origin in the survey.
    at: usize,
}

struct Reading<'a> {
    survey: &'a mut Survey,
    side: Side,
    transport: Transport,
    frames: Frames,
    paths: KnownPaths<usize>,
    usual: Option<Usual>,
    /// Packets of known paths that were not usual.
    others: u32,
}

pub fn survey(survey: &mut Survey, side: Side, mut files: Merge, transport: Transport) {
    let (frames, paths) = Default::default();
    let mut reading = Reading { survey, side, transport, frames, paths, usual: None, others: 0 };
    files.advance();
    while let Some(first) = files.head() {
        reading.note(&first);
        let skipped = files.cursor().map(|cursor| reading.follow(cursor, &first).skipped());
        skipped.into_iter().filter(|skipped| skipped.packets > 0).for_each(|skipped| files.skip(skipped));
        files.advance();
    }
    files.finish();
}

impl Reading<'_> {
    /// Notes the packets after `first`, as far as the cursor goes.
    fn follow<'a>(&mut self, mut cursor: Cursor<'a>, first: &FilePacket<'_>) -> Cursor<'a> {
        while cursor.advance().is_some() {
            let (data, capture_ns) = (cursor.frame, cursor.capture_ns);
            if self.note_usual(data, capture_ns).is_none() {
                self.note(&FilePacket { data, original_bytes: data.len() as u32, capture_ns, ..*first });
            }
        }
        cursor
    }

    #[inline(always)]
    fn note_usual(&mut self, frame: &[u8], capture_ns: i64) -> Option<()> {
        let (usual, untagged) = (self.usual.as_ref()?, Untagged::of(frame)?);
        usual.protocol.specialise(
            #[inline(always)]
            |protocol| {
                (usual.template.matches(untagged, protocol) && usual.tags == untagged.tags).then_some(())?;
                (self.transport.of(untagged.payload())? == protocol).then_some(())?;
                self.survey.note_at(usual.at, self.side, &protocol.only_segment(untagged.payload())?, capture_ns);
                Some(())
            },
        )
    }

    #[inline(never)]
    fn note(&mut self, packet: &FilePacket<'_>) {
        let Reading { survey, side, transport, frames, paths, usual, others } = self;
        let is_known = paths.take(
            (packet, 0),
            *transport,
            #[inline(always)]
            |at, segment, _| {
                survey.note_at(at, *side, &segment, packet.capture_ns);
                if others.is_multiple_of(PACKETS_PER_TEMPLATE) {
                    *usual = Usual::of(packet, segment.session.protocol, at);
                }
                *others = others.wrapping_add(1);
                Some(())
            },
        );
        if is_known.is_none() {
            frames.datagram(packet.data, packet.link, *transport, true, |segment, view| {
                if let Some(at) = survey.note(*side, Origin::Group(view.to()), &segment, packet.capture_ns) {
                    paths.learn(view, (packet.interface, 0), &segment.session, at);
                }
                Ok(())
            });
        }
    }
}

impl Usual {
    #[cold]
    fn of(packet: &FilePacket<'_>, protocol: Protocol, at: usize) -> Option<Usual> {
        Some(Usual {
            template: Template::of(packet.data, protocol)?,
            tags: Untagged::of(packet.data)?.tags,
            protocol,
            at,
        })
    }
}
