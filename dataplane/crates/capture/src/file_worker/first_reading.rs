//! Reads the files of a feed once before the capture, to find their channels.

use sluice_base::wire::framing::segment::Protocol;
use sluice_base::wire::packet;
use sluice_feed::channels::{Origin, Survey};

use super::FileSide;
use crate::source::file::FileSource;

/// Frames in one turn. A turn must stay short, so that the worker can be stopped.
const STEP_FRAMES: usize = 1024;

pub(super) struct FirstReading {
    /// For each side; `None` after its end.
    sources: Vec<Option<FileSource>>,
    pub survey: Survey,
}

impl FirstReading {
    /// `None` if a file can be read only once.
    pub fn begin<'a>(sides: impl Iterator<Item = &'a FileSide>) -> Option<FirstReading> {
        let open = |side: &FileSide| {
            let path = Some(&side.path).filter(|path| path.is_file())?;
            FileSource::open(&path.to_string_lossy()).ok().map(Some)
        };
        Some(FirstReading { sources: sides.map(open).collect::<Option<_>>()?, survey: Survey::default() })
    }

    /// Reads some frames. Returns false if there were none left. The second reading reports damage.
    pub fn step<'a>(&mut self, sides: impl Iterator<Item = &'a FileSide>, protocol: Protocol) -> bool {
        let Some((side, source)) = sides.zip(&mut self.sources).find(|(_, source)| source.is_some()) else {
            return false;
        };
        for _ in 0..STEP_FRAMES {
            let Some(Ok(Some(frame))) = source.as_mut().map(FileSource::next) else {
                *source = None;
                break;
            };
            let view = packet::udp(frame.data, frame.link).ok();
            let Some(view) = view.filter(|view| side.place(view, protocol).is_some()) else { continue };
            for segment in protocol.segments(view.payload).flatten() {
                self.survey.note(side.side, Origin::Group(view.to()), &segment, frame.capture_ns);
            }
        }
        true
    }
}
