//! Counts the messages that have no row, or whose schema may be the wrong one. The user gets a warning about each kind.

use std::collections::BTreeMap;

use sluice_base::units::counted;

use super::layout::Layout;
use super::message::Unread;
use super::stream::Part;

/// Most versions that a warning names. They come from the network.
const VERSIONS_MAX: usize = 8;

#[derive(Default)]
pub(super) struct Tally {
    /// The messages without a row, by their reason.
    pub unread: [u64; Unread::LABELS.len()],
    /// The packets with bytes that may be further messages.
    pub hiding: u64,
    /// The messages without a schema of their own version, and these versions.
    other_versions: u64,
    versions: Vec<i64>,
    /// One of them is newer than its schema.
    has_newer: bool,
    /// For each table: the fewest bytes that a message had after its last field.
    spare: Vec<Option<usize>>,
}

impl Tally {
    #[inline(always)]
    pub fn note(&mut self, part: &Part<'_>) {
        let message = match &part.message {
            Ok(message) => message,
            Err(unread) => {
                self.unread[unread.place()] += 1;
                return self.hiding += u64::from(part.hides_others);
            }
        };
        if let Some(version) = message.other_version() {
            self.note_version(version, 1);
            self.has_newer |= version > message.template.version;
        }
        if self.spare.get(message.template.table) != Some(&Some(0)) {
            self.note_spare(message.template.table, message.spare_bytes());
        }
    }

    fn note_version(&mut self, version: i64, messages: u64) {
        self.other_versions += messages;
        if self.versions.len() < VERSIONS_MAX && !self.versions.contains(&version) {
            self.versions.push(version);
        }
    }

    fn note_spare(&mut self, table: usize, bytes: usize) {
        self.spare.resize(self.spare.len().max(table + 1), None);
        self.spare[table] = Some(self.spare[table].unwrap_or(bytes).min(bytes));
    }

    #[cfg(all(feature = "cli", feature = "parquet"))]
    pub fn add(&mut self, other: Tally) {
        self.unread.iter_mut().zip(other.unread).for_each(|(all, more)| *all += more);
        (self.hiding, self.other_versions) = (self.hiding + other.hiding, self.other_versions + other.other_versions);
        self.has_newer |= other.has_newer;
        other.versions.into_iter().for_each(|version| self.note_version(version, 0));
        for (table, bytes) in other.spare.into_iter().enumerate() {
            bytes.inspect(|bytes| self.note_spare(table, *bytes));
        }
    }

    /// The warning for packets that sluice could not read to their end. The tables can lack their later messages.
    pub fn hidden(packets: u64) -> String {
        format!("{} can have more messages after one that the schema does not describe", counted(packets, "packet"))
    }

    /// `of_older`: also if newer schemas have read all those messages. SBE provides for that, so it is seldom wrong.
    pub fn warnings(&self, layout: &Layout, of_older: bool) -> Vec<String> {
        let mut warnings = Vec::new();
        for (unread, why) in [
            (Unread::NoSchema, "no schema: give the venue's SBE file with --schema, or as PROTOCOL=FILE"),
            (Unread::UnknownType, "a type that no schema has: give the schema of their version"),
        ] {
            if let messages @ 1.. = self.unread[unread.place()] {
                warnings.push(format!("the table \"other\" has {} with {why}", counted(messages, "message")));
            }
        }
        if self.other_versions > 0 && (of_older || self.has_newer) {
            let versions: Vec<String> = self.versions.iter().map(i64::to_string).collect();
            let (messages, versions) = (counted(self.other_versions, "message"), versions.join(" or "));
            warnings.push(format!(
                "the schema of another version has decoded {messages} of version {versions}: if the venue has moved a field, its values are wrong"
            ));
        }
        let fixed = layout.families.iter().filter(|it| it.is_own_layout() && it.header.block_length.is_none());
        let spare = |table: usize| Some((table, self.spare.get(table)?.filter(|bytes| *bytes > 0)?));
        let longer: BTreeMap<usize, usize> =
            fixed.flat_map(|family| family.templates()).filter_map(|template| spare(template.table)).collect();
        warnings.extend(longer.into_iter().map(|(table, bytes)| {
            let (name, bytes) = (&layout.tables[table].name, counted(bytes as u64, "byte"));
            format!("each message of {name} is at least {bytes} longer than its layout: if a field is left out, the later ones are wrong")
        }));
        warnings
    }
}
