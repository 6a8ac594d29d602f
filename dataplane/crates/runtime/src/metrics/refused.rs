//! The causes for which a channel looks silent although packets arrive.

/// Why a capture refused the latest packets of a channel.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refused {
    Checksum,
    Sender,
}

impl Refused {
    pub const ALL: [Refused; 2] = [Refused::Checksum, Refused::Sender];

    /// The second number of a silent fact in a manifest.
    pub fn number(self) -> u64 {
        self as u64 + 1
    }

    /// The cause and the next step.
    pub fn text(self) -> &'static str {
        match self {
            Refused::Checksum => "the latest packets are unplaced (checksum): check the cables and switches",
            Refused::Sender => {
                "the latest packets are unplaced (sender): add the sender in the log to join_from if it belongs to the feed"
            }
        }
    }
}
