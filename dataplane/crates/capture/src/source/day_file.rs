//! A day file of Nasdaq's ITCH: each message follows its length, and has no packet (Nasdaq, "BinaryFILE 1.00"). It can be compressed.

use std::fs::File;
use std::path::Path;

use super::errors::SourceError;
use super::formats;
use super::input::Input;

pub struct DayFile {
    input: Input,
    is_cut: bool,
}

impl DayFile {
    /// `None` for any other file.
    pub fn open(path: &Path) -> Option<DayFile> {
        let file = File::open(path).ok()?;
        let bytes = file.metadata().ok()?.len();
        let mut input = Input::new(&path.to_string_lossy(), Box::new(file), Some(bytes)).ok()?;
        input.fill(formats::BYTES).ok()?;
        formats::is_itch(input.rest()).then_some(DayFile { input, is_cut: false })
    }

    /// Lets a second thread read and decompress the rest of a large file.
    pub fn read_ahead(&mut self) {
        self.input.wants_thread = true;
    }

    /// The next whole message. `None` at the end of the file, and at the length 0, which ends a session.
    #[inline]
    pub fn message(&mut self) -> Result<Option<&[u8]>, SourceError> {
        self.input.fill(2)?;
        let length = self.input.rest().first_chunk().map_or(0, |length| usize::from(u16::from_be_bytes(*length)));
        // One more byte shows what follows the end of a session.
        let have = self.input.fill(2 + length.max(1))?;
        if length == 0 || have < 2 + length {
            self.is_cut = have > 0 && (have != 2 || length > 0);
            return Ok(None);
        }
        let at = self.input.consume(2 + length);
        Ok(Some(self.input.bytes(at + 2, length)))
    }

    /// After the last message: why the rest of the file was not read.
    pub fn damage(&self) -> Option<String> {
        let cut = || format!("the bytes from offset {} on are no whole message", self.input.offset());
        let unproved = |broken| format!("{broken}; so earlier messages can be wrong too");
        self.input.broken.as_ref().map(unproved).or_else(|| self.is_cut.then(cut))
    }

    /// The bytes of the file that are read, and all of them.
    pub fn progress(&self) -> (u64, Option<u64>) {
        self.input.progress()
    }
}
