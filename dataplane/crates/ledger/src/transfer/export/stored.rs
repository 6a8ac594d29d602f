//! Reads the ledgers of an export, and checks that they are one chain of one network.

use std::io::ErrorKind;

use super::{ExportError, Selection};
use crate::archive::format::network_of;
use crate::archive::{ReadError, Reader};
use crate::meta_stream::chain::{Hex, Link};
use crate::meta_stream::passphrase::PassphraseCheck;
use crate::ranges::Ranges;

/// Most ledgers of a range that are searched for a transaction before the first object is written.
const PROOF_LEDGERS_MAX: usize = 10_000;

/// A ledger, and its link if it is real.
pub(super) type Ledger = (Vec<u8>, Option<Link>);

/// The ledgers of a data directory.
pub(super) struct Stored<'a> {
    pub(super) reader: &'a mut Reader,
    selection: Selection,
    /// The real ledger that was read last.
    last: Option<Link>,
    /// Ledgers that cannot be read: they are damaged, or the server has deleted them meanwhile.
    pub(super) unread: Ranges,
    /// The error of the first damaged one.
    pub(super) damage: Option<ReadError>,
}

impl<'a> Stored<'a> {
    pub(super) fn new(reader: &'a mut Reader, selection: Selection) -> Stored<'a> {
        Stored { reader, selection, last: None, unread: Ranges::default(), damage: None }
    }

    /// The ledgers that are not known to be unreadable.
    pub(super) fn ranges(&self) -> Ranges {
        self.reader.ranges().minus(&self.unread)
    }

    /// The oldest and the latest ledger that the directory should have. Those that it is known to have lost count too.
    pub(super) fn bounds(&self) -> Option<(u32, u32)> {
        Ranges::from_iter(self.reader.ranges().bounds().into_iter().chain(self.reader.damaged().bounds())).bounds()
    }

    /// The damage that keeps the export from being complete, if the destination has the `held` ledgers.
    pub(super) fn take_damage(&mut self, held: &Ranges) -> Option<ExportError> {
        self.damage.take().map(ExportError::from).or_else(|| self.unreadable(held))
    }

    /// A segment that is not served. Nothing shows which ledgers it should give, so only a named range can be complete without it.
    pub(super) fn unreadable(&self, held: &Ranges) -> Option<ExportError> {
        if let Selection { start: Some(start), end: Some(end) } = self.selection
            && self.ranges().missing(start, end).minus(held).is_empty()
        {
            return None;
        }

        let file = self.reader.unreadable().first()?;
        Some(ExportError::Unreadable { path: file.path.clone(), what: file.what.clone() })
    }

    /// The first and the last ledger to export. There may be gaps between them.
    pub(super) fn chosen(&self) -> Result<(u32, u32), ExportError> {
        // The selection is no mistake of the user if an unreadable segment may have its ledgers.
        self.selected().map_err(|refusal| self.unreadable(&Ranges::default()).unwrap_or(refusal))
    }

    fn selected(&self) -> Result<(u32, u32), ExportError> {
        let nothing = || ExportError::Nothing("no ledgers are stored there".into());
        let (oldest, latest) = self.bounds().ok_or_else(nothing)?;
        let (first, last) = (self.selection.start.unwrap_or(oldest), self.selection.end.unwrap_or(latest));
        if first > last {
            return Err(ExportError::Nothing(format!("ledgers {first} to {last}: the end is before the start")));
        }
        match [first, last].into_iter().find(|sequence| !(oldest..=latest).contains(sequence)) {
            Some(sequence) => Err(ReadError::NotKept { sequence, oldest, latest }.into()),
            None => Ok((first, last)),
        }
    }

    /// Reads a ledger, and judges it against the one that was read before. `None`: it is damaged, or deleted.
    pub(super) fn read(&mut self, sequence: u32) -> Result<Option<Ledger>, ExportError> {
        if self.unread.contains(sequence) {
            return Ok(None);
        }

        let bytes = match self.reader.read(sequence) {
            Ok(ledger) => ledger.bytes.to_vec(),
            Err(error @ ReadError::Damaged { .. }) => {
                self.unread.insert(sequence, sequence);
                self.damage.get_or_insert(error);
                return Ok(None);
            }
            Err(ReadError::Io(error)) if error.kind() == ErrorKind::NotFound => {
                let segment = self.reader.find(sequence).expect("the read has found it").stored.segment;
                self.unread.extend(self.reader.records().in_segment(segment).iter());
                return Ok(None);
            }
            Err(error) => return Err(error.into()),
        };

        let link = Link::of(sequence, &bytes);
        if let (Some(link), Some(last)) = (link, std::mem::replace(&mut self.last, link)) {
            link.after(&last).map_err(|other| ExportError::Broken(Box::new(other)))?;
        }
        Ok(Some((bytes, link)))
    }

    /// The link of a ledger, if it is real and can be read.
    pub(super) fn link(&mut self, sequence: u32) -> Result<Option<Link>, ExportError> {
        Ok(self.read(sequence)?.and_then(|(_, link)| link))
    }

    /// Compares a passphrase with the directory's network, and with the newest transaction of each range.
    pub(super) fn check_network(&mut self, passphrase: &str) -> Result<(), ExportError> {
        let (found, asked) = (self.reader.run().map_or([0; 8], |run| run.network), network_of(Some(passphrase)));
        let mut is_proved = false;
        let mut refuted = None;
        for (first, last) in self.ranges().iter() {
            let mut check = PassphraseCheck::new(passphrase);
            for sequence in (first..=last).rev().take(PROOF_LEDGERS_MAX) {
                let Ok(ledger) = self.reader.read(sequence) else { continue };
                match Link::of(sequence, ledger.bytes).map(|_| check.check(sequence, ledger.bytes)) {
                    Some(Ok(false)) => continue,
                    Some(Ok(true)) => is_proved = true,
                    Some(Err(wrong)) => refuted = Some(wrong),
                    None => {}
                }
                break;
            }
        }
        // An earlier release stored ledgers under any passphrase. So a proof counts more than the directory's note.
        if found != [0; 8] && found != asked && (!is_proved || refuted.is_some()) {
            let (found, asked) = (Hex(&found).to_string(), Hex(&asked).to_string());
            return Err(ExportError::Network { found, passphrase: passphrase.into(), asked });
        }
        refuted.map_or(Ok(()), |wrong| Err(wrong.into()))
    }
}
