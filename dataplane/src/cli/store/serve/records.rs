//! Answers a request for records. An answer that lacks records never ends like a complete one, unless the client accepts that.

use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use sluice_base::sys::file::read_at;
use sluice_base::wire::framing::envelope::Envelope;
use sluice_base::wire::http::{Refusal, Request};
use sluice_history::tables::formats::output::TableFormat;
use sluice_history::tables::{Schemas, StoreDecoder, TableAnswer};
use sluice_runtime::access::clients::Permit;
use sluice_store::export::{Export, ExportError, csv};
use sluice_store::read::catalog::Catalog;
use sluice_store::scan::Damage;
use sluice_store::{Answer, FoundRecord, QueryResult, RecordKind, StoreError};
use xxhash_rust::xxh3::Xxh3;

use super::Served;
use super::answer::{NEXT_STEP, logged, refusal};
use super::asked::{Asked, Format};
use super::connection::{CHUNK_BYTES, Chunks, Connection, TEXT};
use super::ranges::ByteRange;
use super::spool::{Key, Spooled};
use crate::cli::store::export::{FormatName, Shared};
use crate::cli::store::jsonl::{self, Numbers};
use crate::cli::store::messages::{Kept, Stopped, add_fields, write_table};

/// Most characters of the field `Sluice-Note`. Proxies limit the size of a head.
const NOTE_CHARACTERS_MAX: usize = 3_000;

/// Why an answer was not written to its end.
enum Stop {
    Refused(Refusal),
    /// The connection or the temporary file.
    Output(io::Error),
}

impl From<Refusal> for Stop {
    fn from(refusal: Refusal) -> Stop {
        Stop::Refused(refusal)
    }
}

/// The error of a format's writer.
fn unwritten(error: StoreError) -> Stop {
    match error {
        StoreError::Io { source, .. } => Stop::Output(source),
        error => Stop::Refused(refusal(error)),
    }
}

impl From<ExportError> for Stop {
    fn from(error: ExportError) -> Stop {
        match error {
            ExportError::Read(error) => Stop::Refused(refusal(error)),
            ExportError::Write(error) => unwritten(error),
        }
    }
}

/// Names the first damage, and each cause of the verdict.
fn incomplete(known: &[Damage]) -> Refusal {
    let mut causes = known[0].to_string();
    for damage in known[1..].iter().filter(|damage| damage.is_of_verdict()) {
        causes += &format!("; {}", damage.what);
    }
    Refusal::new(500, format!("the answer would be incomplete: {causes}; add partial=1 for what there is"))
}

enum Selected {
    Records(Box<Answer>, Kept),
    Table(Box<TableAnswer>, TableFormat),
}

impl Selected {
    fn open(catalog: &Catalog, asked: &Asked, schemas: &Schemas) -> Result<Selected, StoreError> {
        let store = catalog.store();
        let format = match asked.format {
            Format::Pcapng | Format::Pcap => None,
            Format::Csv => Some(TableFormat::Csv),
            Format::Jsonl => Some(TableFormat::Jsonl { as_text: asked.numbers == Numbers::Text }),
            Format::Parquet => Some(TableFormat::Parquet),
            Format::Arrow => Some(TableFormat::Arrow),
        };
        if let Some(format) = format
            && let Some(mut table) = asked.messages.open_table(store, &Default::default(), &asked.records, schemas)?
        {
            table.limit(asked.limit);
            return Ok(Selected::Table(Box::new(table), format));
        }

        let mut selection = asked.records.selection();
        selection.runs.extend(asked.run.iter().cloned());
        // A repair asks in this way. It has the verdict already, and counts the messages of each time.
        let is_for_repair = asked.partial && asked.is_minimal;
        let mut answer = Answer::open_in(catalog, &selection, !is_for_repair && !asked.gaps)?;
        if format.is_none() {
            answer.select_whole_packets()?;
        }
        let kept = asked.messages.filter(&answer, schemas)?;
        Ok(Selected::Records(Box::new(answer), kept))
    }

    /// The warning about the symbols without a row, or the refusal of unknown ones. Both must precede the answer's first byte.
    fn foresee_symbols(catalog: &Catalog, asked: &Asked, schemas: &Schemas) -> Result<Option<String>, Refusal> {
        if asked.messages.symbol.is_empty() || asked.limit == Some(0) {
            return Ok(None);
        }
        let absent = match Selected::open(catalog, asked, schemas).map_err(refusal)? {
            Selected::Records(mut answer, kept) => kept.foresee_absent_symbols(&mut answer, asked.limit),
            Selected::Table(table, _) => table.foresee_absent_symbols(),
        };
        let absent = absent.map_err(refusal)?;
        absent.refusal.map_or(Ok(absent.warning), |text| Err(Refusal::new(400, text)))
    }

    /// How the selected table can mislead.
    fn warnings(&self) -> Vec<String> {
        match self {
            Selected::Records(_, kept) => kept.warnings(),
            Selected::Table(table, _) => table.schema_warnings(true),
        }
    }

    fn reads_earlier_records(&self) -> bool {
        matches!(self, Selected::Table(table, _) if table.reads_earlier_records())
    }

    fn answer(&mut self) -> &mut Answer {
        match self {
            Selected::Records(answer, _) => answer,
            Selected::Table(table, _) => table.source(),
        }
    }
}

/// The selected records, before the first one is written.
struct Opened<'a> {
    _permit: Permit<'a>,
    store: &'a Path,
    asked: &'a Asked,
    selected: Selected,
    /// For the parameter `fields`.
    decoder: Option<StoreDecoder>,
    /// The fields of the head.
    fields: String,
    records: u64,
    damage: usize,
}

impl Served {
    pub(super) fn send_records(
        &self,
        mut connection: Connection,
        request: &Request<'_>,
        asked: &Asked,
    ) -> io::Result<()> {
        let key = (connection.peer()?, format!("{asked:?}"));
        let range = request.fields.first("range").and_then(ByteRange::parse).filter(|_| !connection.is_head);
        let known = self.spool.find(&key);
        // Such a range continues a reading. Each other request gets what the store has now.
        if let (Some(known), Some(ByteRange::Between(..))) = (&known, range) {
            return send_spooled(connection, request, known, range);
        }
        // A client that has asked for the length expects it again.
        if connection.is_head || range.is_some() || known.is_some() {
            drop(known);
            match self.spooled(key, asked) {
                Ok(spooled) => return send_spooled(connection, request, &spooled, range),
                Err(Stop::Refused(refusal)) => return connection.refuse(&logged(refusal)),
                Err(Stop::Output(error)) => tracing::warn!("an answer is sent without length and ranges: {error}"),
            }
        }
        let mut opened = match self.open(asked) {
            Ok(opened) => opened,
            Err(refusal) => return connection.refuse(&logged(refusal)),
        };
        if connection.is_head {
            connection.send_head(200, &format!("{}Accept-Ranges: none\r\n", opened.fields))?;
            return connection.end();
        }
        let (mut chunks, written) = opened.write(Chunks::new(connection, &opened.fields));
        let Opened { records, damage, .. } = opened;
        drop(opened);
        match written {
            Ok(()) => chunks.finish(records, damage),
            Err(Stop::Refused(refusal)) => chunks.fail(&logged(refusal)),
            Err(Stop::Output(error)) => Err(error),
        }
    }

    /// Opens the selected segments. Refuses an answer that is known to be incomplete.
    fn open<'a>(&'a self, asked: &'a Asked) -> Result<Opened<'a>, Refusal> {
        let permit = self.permit()?;
        let mut selected = Selected::open(&self.catalog, asked, &self.schemas).map_err(refusal)?;
        let is_empty = !selected.reads_earlier_records() && selected.answer().is_at_end().map_err(refusal)?;
        let is_table = matches!(selected, Selected::Table(..));
        let answer = selected.answer();
        answer.set_next_step(NEXT_STEP);
        let mut known = answer.known_damage();
        known.retain(|damage| !is_table || !damage.is_of_raw_frames());
        // With a limit, the answer can end before the damage.
        if !known.is_empty() && !asked.partial && (asked.limit.is_none() || is_empty) {
            return Err(incomplete(&known));
        }

        let first = match known.first() {
            _ if asked.is_minimal => None,
            Some(damage) if asked.partial && !damage.is_of_verdict() => {
                Some(format!("The answer is incomplete: {damage}"))
            }
            _ if is_empty => Some(asked.records.nothing_in(answer).message),
            Some(_) if asked.partial => Some("The answer is incomplete".into()),
            _ => None,
        };
        let note = first.into_iter().chain(if asked.is_minimal { Vec::new() } else { answer.warnings() });
        let of_symbols = Selected::foresee_symbols(&self.catalog, asked, &self.schemas)?;
        let note = note.chain(of_symbols).chain(selected.warnings()).reduce(|all, next| format!("{all}; {next}"));
        let (kind, file) = asked.format.kind();
        let mut fields = format!("Content-Type: {kind}\r\nContent-Disposition: inline; filename=\"{file}\"\r\n");
        if let Some(note) = note {
            let visible = note.chars().map(|c| if c.is_ascii_graphic() || c == ' ' { c } else { '?' });
            fields += &format!("Sluice-Note: {}\r\n", visible.take(NOTE_CHARACTERS_MAX).collect::<String>());
        }
        let decoder = asked.fields.then(|| StoreDecoder::new(selected.answer(), &self.schemas));
        Ok(Opened { _permit: permit, store: &self.store, asked, selected, decoder, fields, records: 0, damage: 0 })
    }

    /// The present answer in a file. Writes it, unless the last file for this key has it.
    fn spooled(&self, key: Key, asked: &Asked) -> Result<Arc<Spooled>, Stop> {
        let mut opened = self.open(asked)?;
        let version = opened.version();
        if let Some(known) = self.spool.find(&key).filter(|known| known.version == version) {
            return Ok(known);
        }
        let (out, written) =
            opened.write(BufWriter::with_capacity(CHUNK_BYTES, self.spool.begin().map_err(Stop::Output)?));
        written?;
        let content = out.into_inner().map_err(|error| Stop::Output(error.into_error()))?.content;
        let fields =
            format!("{}Sluice-Records: {}\r\nSluice-Damage: {}\r\n", opened.fields, opened.records, opened.damage);
        Ok(self.spool.keep(key, Spooled { content, version, fields }))
    }
}

impl Opened<'_> {
    /// A value of `ETag` that changes with the segments that the answer can come from.
    fn version(&mut self) -> String {
        let mut hash = Xxh3::new();
        hash.update(format!("{:?}{}", self.asked, self.fields).as_bytes());
        let time = self.selected.answer().selected_times().filter(|_| !self.selected.reads_earlier_records());
        let time = time.unwrap_or((i64::MIN, i64::MAX));
        // The times of a trading day can change.
        hash.update(format!("{time:?}").as_bytes());
        // So can its late messages, which are stored after it.
        let fills: u64 = self.selected.answer().streams().iter().map(|stream| stream.late_fills).sum();
        hash.update(&fills.to_le_bytes());
        let segments = self.selected.answer().readers().flat_map(|reader| reader.segments());
        for segment in segments.filter(|segment| segment.summary.meets_time(time.0, time.1)) {
            hash.update(&segment.info.uuid);
            hash.update(&segment.summary.records.to_le_bytes());
        }
        format!("\"{:032x}\"", hash.digest128())
    }

    /// Writes the answer, and returns the output.
    fn write<W: Write + Send + 'static>(&mut self, mut out: W) -> (W, Result<(), Stop>) {
        if let Selected::Table(table, format) = &mut self.selected {
            let written = write_table(table, *format, &mut out, |_, damage| {
                self.damage += damage.map_or(Ok(0), |damage| accepted(self.asked, &damage, self.damage))?;
                Ok(())
            });
            let written = written.map(|rows| self.records = rows).map_err(|stopped| match stopped {
                Stopped::Store(error) => Stop::Refused(refusal(error)),
                Stopped::Output(error) => Stop::Output(error),
                Stopped::Caller(refusal) => Stop::Refused(refusal),
            });
            return (out, written);
        }
        let format = match self.asked.format {
            Format::Csv | Format::Jsonl => {
                let written = self.write_lines(&mut out);
                return (out, written);
            }
            Format::Pcapng => FormatName::Pcapng,
            Format::Pcap => FormatName::Pcap,
            Format::Parquet => FormatName::Parquet,
            Format::Arrow => FormatName::Arrow,
        };
        let shared = Arc::new(Mutex::new(out));
        let written = self.export(format, Box::new(Shared(Arc::clone(&shared))));
        let out = Arc::into_inner(shared).expect("the format's writer is gone");
        (out.into_inner().unwrap_or_else(PoisonError::into_inner), written)
    }

    fn export(&mut self, format: FormatName, out: Box<dyn Write + Send>) -> Result<(), Stop> {
        let mut export = Export::of(self.selected.answer(), format.of().0, out, self.store).map_err(unwritten)?;
        if self.takes_all_records() {
            while let Some(damage) = export.put_until_damage(self.selected.answer(), &mut |_| ())? {
                self.damage += accepted(self.asked, &damage, self.damage)?;
            }
        } else {
            self.each_record(format.of().0.is_capture(), |found, envelope| {
                export.put(QueryResult::Record(*found), envelope, |_| ()).map_err(unwritten)
            })?;
        }

        let (mut exported, messages) = export.finish().map_err(unwritten)?;
        for damage in &exported.damage {
            self.damage += accepted(self.asked, damage, self.damage)?;
        }
        messages.unwrap_or_default().count_records(&mut exported);
        self.records = exported.records;
        Ok(())
    }

    fn write_lines(&mut self, out: &mut impl Write) -> Result<(), Stop> {
        let Asked { format, numbers, .. } = *self.asked;
        if format == Format::Csv {
            out.write_all(csv::head().as_bytes()).map_err(Stop::Output)?;
        }
        let keys: Vec<String> = self.selected.answer().streams().iter().map(|stream| stream.key.clone()).collect();
        let (mut line, mut lines, mut decoder) = (Vec::new(), jsonl::Lines::new(numbers), self.decoder.take());
        self.each_record(false, |found, _| {
            line.clear();
            match format {
                Format::Csv => csv::row(&mut line, &keys[found.stream], found),
                _ => lines.push(&mut line, &keys[found.stream], found),
            }
            if let Some(decoder) = &mut decoder {
                add_fields(&mut line, decoder, found, numbers == Numbers::Text).map_err(refusal)?;
            }
            out.write_all(&line).map_err(Stop::Output)
        })
    }

    /// Whether [`Opened::each_record`] would leave out no record of the answer.
    fn takes_all_records(&self) -> bool {
        let keeps_all = matches!(&self.selected, Selected::Records(_, kept) if kept.is_all());
        keeps_all && self.asked.limit.is_none() && !self.asked.gaps
    }

    /// Calls `write` with the selected records, up to the limit.
    fn each_record(
        &mut self,
        with_envelopes: bool,
        mut write: impl FnMut(&FoundRecord<'_>, Option<&Envelope<'_>>) -> Result<(), Stop>,
    ) -> Result<(), Stop> {
        let Selected::Records(answer, kept) = &mut self.selected else { unreachable!("a table has rows") };
        while self.asked.limit.is_none_or(|limit| self.records < limit) {
            let (result, envelope) = answer.step_with_envelope(with_envelopes).map_err(refusal)?.unzip();
            match result {
                None => break,
                Some(QueryResult::Damage(damage)) => self.damage += accepted(self.asked, &damage, self.damage)?,
                Some(QueryResult::Record(found))
                    if self.asked.gaps && !matches!(found.header.kind, RecordKind::Gap | RecordKind::Lost) => {}
                Some(QueryResult::Record(found)) if kept.keeps(&found).map_err(refusal)? => {
                    write(&found, envelope.flatten().as_ref())?;
                    self.records += 1;
                }
                Some(QueryResult::Record(_)) => {}
            }
        }
        for doubt in kept.doubts() {
            self.damage += accepted(self.asked, &doubt, self.damage)?;
        }
        Ok(())
    }
}

/// Counts damage as 1 if the client accepts it. Logs the first one of an answer.
fn accepted(asked: &Asked, damage: &Damage, before: usize) -> Result<usize, Refusal> {
    if !asked.partial {
        return Err(incomplete(std::slice::from_ref(damage)));
    }
    if before == 0 {
        tracing::warn!("a client gets an incomplete answer, as it has asked: {damage}");
    }
    Ok(1)
}

/// Sends a complete answer, or a range of it. Checks the conditions of RFC 9110, 13.1.1 and 13.1.5.
fn send_spooled(
    mut connection: Connection,
    request: &Request<'_>,
    Spooled { content, version, fields }: &Spooled,
    range: Option<ByteRange>,
) -> io::Result<()> {
    let matches = |tag| request.fields.has_token("if-match", tag);
    if request.fields.first("if-match").is_some() && !matches("*") && !matches(version) {
        return connection.refuse(&Refusal::new(412, "the answer has changed, because the store has: read it again"));
    }
    let (range, length) =
        (range.filter(|_| request.fields.first("if-range").is_none_or(|tag| tag == version)), content.bytes);
    let (status, mut bytes, part) = match range.map(|range| range.within(length)) {
        None => (200, 0..length, String::new()),
        Some(Some(bytes)) => {
            (206, bytes.clone(), format!("Content-Range: bytes {}-{}/{length}\r\n", bytes.start, bytes.end - 1))
        }
        Some(None) => {
            let (field, text) =
                (format!("Content-Range: bytes */{length}\r\n"), format!("the answer has {length} bytes\n"));
            return connection.send_text(416, TEXT, &field, &text);
        }
    };
    let count = bytes.end - bytes.start;
    connection.send_head(
        status,
        &format!("{fields}{part}Content-Length: {count}\r\nAccept-Ranges: bytes\r\nETag: {version}\r\n"),
    )?;
    let mut buffer = vec![0; CHUNK_BYTES];
    while !connection.is_head && !bytes.is_empty() {
        let wanted = (bytes.end - bytes.start).min(CHUNK_BYTES as u64) as usize;
        match read_at(&content.file, &mut buffer[..wanted], bytes.start)? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            have => {
                connection.send(&buffer[..have])?;
                bytes.start += have as u64;
            }
        }
    }
    connection.end()
}
