//! Reads the files in which CME and NYSE list their instruments, for a capture that lacks the definitions.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use flate2::bufread::MultiGzDecoder;
use foldhash::HashMap;
use sluice_base::text_file;

/// The digits after the point in NYSE's quoted prices.
pub(super) const NYSE_SCALE: u8 = 6;
/// An instrument's factor is in billionths. With this one, its prices are quoted as they are sent.
pub(super) const AS_SENT: i64 = 10i64.pow(FACTOR_SCALE as u32);
pub(super) const FACTOR_SCALE: u8 = 9;
/// Most instruments of a session, and most definitions.
pub(super) const INSTRUMENTS_MAX: usize = 4_000_000;
/// Most bytes of a file without its compression. The whole file is read into memory.
const BYTES_MAX: u64 = 2 << 30;
/// RFC 1952, §2.3.1.
const GZIP: [u8; 2] = [0x1f, 0x8b];
/// It ends each field of FIX. Viewers show it as `|`.
const SOH: char = '\u{1}';

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Definition {
    pub symbol: String,
    /// It turns a price as sent into the quoted one. See [`AS_SENT`].
    pub factor: Option<i64>,
    /// The levels that CME sends of each side: tag 264, `MarketDepth` (MDP 3.0, "Multiple Depth Book").
    pub depth: Option<usize>,
}

impl Definition {
    /// The `DisplayFactor` does not apply to a product whose prices have fractions.
    pub fn of_cme(symbol: String, factor: Option<i64>, main_fraction: Option<i64>, depth: Option<i64>) -> Definition {
        let factor = if main_fraction > Some(0) { Some(AS_SENT) } else { factor };
        let depth = depth.filter(|depth| *depth > 0).and_then(|depth| depth.try_into().ok());
        Definition { symbol, factor, depth }
    }
}

/// The factor of NYSE's `PriceScaleCode`. `None` above the codes of its equities.
pub(super) fn nyse_factor(code: u8) -> Option<i64> {
    (code <= NYSE_SCALE).then(|| AS_SENT / 10i64.pow(code.into()))
}

/// By CME's `SecurityID`, and by NYSE's symbol index.
#[derive(Clone, Debug, Default)]
pub(super) struct DefinitionFiles {
    pub cme: HashMap<i64, Definition>,
    pub nyse: HashMap<i64, Definition>,
}

impl DefinitionFiles {
    /// The error names the line and the cause.
    pub fn add_file(&mut self, path: &Path) -> Result<(), String> {
        let bytes = unpacked(path).map_err(|error| error.to_string())?;
        if bytes.len() as u64 > BYTES_MAX {
            return Err(format!("it has more than {} GiB: keep only the lines that you need", BYTES_MAX >> 30));
        }
        self.add(&text_file::decode(&bytes).lossy())
    }

    fn add(&mut self, text: &str) -> Result<(), String> {
        if text.trim().is_empty() {
            return Err("it has no instrument".into());
        }

        let ending = if text.contains('\n') { '\n' } else { '\r' };
        let lines = (1u64..).zip(text.split(ending).map(|line| line.trim_start_matches('\u{feff}').trim()));
        for (number, line) in lines.filter(|(_, line)| !line.is_empty()) {
            let is_fix = line.split_once('=').is_some_and(|(tag, _)| tag.parse::<u32>().is_ok());
            let (all, read) = if is_fix { (&mut self.cme, of_cme(line)) } else { (&mut self.nyse, of_nyse(line)) };
            let (instrument, new) = read.map_err(|what| format!("line {number}: {what}"))?;

            if all.len() == INSTRUMENTS_MAX {
                return Err(format!("line {number}: the files define more than {INSTRUMENTS_MAX} instruments"));
            }
            if all.get(&instrument).is_some_and(|known| *known != new) {
                let next = "give only the files of the capture's day and market";
                return Err(format!(
                    "line {number}: an earlier line has other values for instrument {instrument}: {next}"
                ));
            }
            all.insert(instrument, new);
        }
        Ok(())
    }

    pub fn symbols(&self) -> impl Iterator<Item = &String> {
        self.cme.values().chain(self.nyse.values()).map(|definition| &definition.symbol)
    }
}

/// CME publishes its file as `secdef.dat.gz`.
fn unpacked(path: &Path) -> io::Result<Vec<u8>> {
    let mut file = BufReader::new(File::open(path)?);
    let is_packed = file.fill_buf()?.starts_with(&GZIP);
    let reader: Box<dyn Read> = if is_packed { Box::new(MultiGzDecoder::new(file)) } else { Box::new(file) };
    let mut bytes = Vec::new();
    reader.take(BYTES_MAX + 1).read_to_end(&mut bytes).map(|_| bytes)
}

/// A line of `secdef.dat` is the message "Security Definition" in the tags of FIX.
fn of_cme(line: &str) -> Result<(i64, Definition), String> {
    if !line.ends_with([SOH, '|']) {
        return Err("it is cut: each field of CME's secdef.dat ends with the byte 1, or with |".into());
    }

    let [mut id, mut symbol, mut factor, mut fraction, mut depth, mut feed_type] = [None; 6];
    for (tag, value) in line.split([SOH, '|']).filter_map(|field| field.split_once('=')) {
        match tag {
            "48" => id = Some(value),
            "55" => symbol = Some(value),
            "9787" => factor = Some(value),
            "37702" => fraction = Some(value),
            "1022" => feed_type = Some(value),
            "264" if feed_type == Some("GBX") => depth = Some(value),
            _ => {}
        }
    }

    let lacks = |what: &str| format!("CME's definition lacks a valid tag {what}");
    let optional = |value: Option<&str>, what| value.map(str::parse).transpose().map_err(|_| lacks(what));
    let id = id.and_then(|id| id.parse().ok()).ok_or_else(|| lacks("48, SecurityID"))?;
    let symbol = symbol.map(str::trim).filter(|symbol| !symbol.is_empty()).ok_or_else(|| lacks("55, Symbol"))?;
    let factor = factor.and_then(billionths).ok_or_else(|| lacks("9787, DisplayFactor"))?;
    let (fraction, depth) = (optional(fraction, "37702, MainFraction")?, optional(depth, "264, MarketDepth")?);
    Ok((id, Definition::of_cme(symbol.into(), Some(factor), fraction, depth)))
}

/// A positive decimal, such as `0.010000000`.
fn billionths(text: &str) -> Option<i64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let (fraction, digits) = (fraction.trim_end_matches('0'), FACTOR_SCALE.into());
    format!("{whole}{fraction:0<digits$}").parse().ok().filter(|factor| *factor > 0 && fraction.len() <= digits)
}

/// A line of NYSE's symbol mapping has the symbol, the index and the price scale as its fields 1, 3 and 8.
fn of_nyse(line: &str) -> Result<(i64, Definition), String> {
    let fields = Vec::from_iter(line.split('|').map(str::trim).take(9));
    let [symbol, _, index, _, _, _, _, scale, _] = fields[..] else {
        return Err(
            "it is neither a line of CME's secdef.dat, nor one of NYSE's symbol mapping with | between its fields"
                .into(),
        );
    };
    let index = index.parse::<u32>().ok().filter(|_| !symbol.is_empty());
    let index = index.ok_or("NYSE's first field must be a symbol, and the third its index; remove a line of titles")?;
    let factor =
        scale.parse().ok().and_then(nyse_factor).ok_or("NYSE's eighth field must be a price scale from 0 to 6")?;
    Ok((index.into(), Definition { symbol: symbol.into(), factor: Some(factor), depth: None }))
}
