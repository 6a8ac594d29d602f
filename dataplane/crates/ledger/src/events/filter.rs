//! Filters of events, with the rules of `protocols/rpc/get_events.go` in the Go SDK.

use std::collections::BTreeSet;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use stellar_xdr::{ContractId, Limits, ScAddress, ScString, ScSymbol, ScVal, WriteXdr};

use super::{Event, EventError};
use crate::meta_stream::check_xdr;

/// Most filters of a list, and most patterns of a filter. Each event is compared with each of them.
const COUNT_MAX: usize = 1_000;
/// Characters of the shortest address (SEP-23). A word that is near this length is taken for a mistyped one.
const ADDRESS_CHARS: usize = 56;

/// One topic of a pattern.
#[derive(Clone, Debug)]
enum Segment {
    Any,
    /// The XDR of each value that matches.
    OneOf(Vec<Vec<u8>>),
}

#[derive(Clone, Debug)]
struct Pattern {
    segments: Vec<Segment>,
    /// The event may have more topics.
    is_open: bool,
}

/// Selects events, as a filter of `getEvents` does. An event must pass each part: type, contract and topics. A part without values
/// passes all events. Each call adds one more value that passes.
#[derive(Clone, Default, Debug)]
pub struct EventFilter {
    /// For each type that passes: whether it is `system`.
    types: BTreeSet<bool>,
    contracts: BTreeSet<[u8; 32]>,
    patterns: Vec<Pattern>,
}

fn wrong<T>(what: String) -> Result<T, EventError> {
    Err(EventError::Text(what))
}

impl EventFilter {
    /// Adds the type `contract` or `system`, or both with a comma between them.
    ///
    /// # Errors
    /// Another word.
    pub fn kind(mut self, types: &str) -> Result<EventFilter, EventError> {
        for word in types.split(',') {
            match word.trim().to_ascii_lowercase().as_str() {
                "contract" => self.types.insert(false),
                "system" => self.types.insert(true),
                _ => return wrong(format!("\"{word}\" is not a type of events: write contract or system")),
            };
        }
        Ok(self)
    }

    /// Adds a contract by its address (`C…`).
    ///
    /// # Errors
    /// The text is no address of a contract.
    pub fn contract(mut self, address: &str) -> Result<EventFilter, EventError> {
        let Ok(ContractId(id)) = address.trim().parse() else {
            return wrong(format!(
                "\"{address}\" is not the address of a contract: that has 56 characters, begins with C, and has a checksum"
            ));
        };
        self.contracts.insert(id.0);
        Ok(self)
    }

    /// Adds a pattern: one segment for each topic, with commas between them. The event must have exactly these topics.
    ///
    /// | segment | matches |
    /// | --- | --- |
    /// | `*` | any one topic |
    /// | `**`, as the last one | any number of topics, also none |
    /// | base64 that begins with `AAAA` | this `ScVal` |
    /// | `G…`, `C…`, `M…`, `B…`, `L…` | this address |
    /// | another text, such as `transfer` | a symbol or a string with this text |
    ///
    /// # Errors
    /// A segment is not valid, or the filter has 1,000 patterns.
    pub fn topics(self, pattern: &str) -> Result<EventFilter, EventError> {
        self.segments(&pattern.split(',').map(str::trim).collect::<Vec<_>>())
    }

    fn segments(mut self, mut texts: &[&str]) -> Result<EventFilter, EventError> {
        if texts.is_empty() {
            return wrong("a pattern of topics needs a segment".into());
        }
        if self.patterns.len() == COUNT_MAX {
            return wrong(format!("a filter has at most {COUNT_MAX} patterns of topics"));
        }
        let is_open = texts.last() == Some(&"**");
        texts = &texts[..texts.len() - usize::from(is_open)];
        let segments = texts.iter().map(|text| Segment::parse(text)).collect::<Result<_, _>>()?;
        self.patterns.push(Pattern { segments, is_open });
        Ok(self)
    }

    /// Reads the `filters` of a `getEvents` call: a JSON array of objects with `type`, `contractIds` and `topics`.
    ///
    /// # Errors
    /// Another form, an unknown member, or more than 1,000 filters.
    pub fn list_from_json(json: &str) -> Result<Vec<EventFilter>, EventError> {
        let list: Value = serde_json::from_str(json).or_else(|error| wrong(format!("it is not JSON: {error}")))?;
        let list = array(&list, "the filters")?;
        if list.len() > COUNT_MAX {
            return wrong(format!("there are {} filters, but at most {COUNT_MAX} are possible", list.len()));
        }
        let numbered = |(number, filter)| {
            EventFilter::from_json(filter).or_else(|error| wrong(format!("filter {number}: {error}")))
        };
        (1..).zip(list).map(numbered).collect()
    }

    fn from_json(object: &Value) -> Result<EventFilter, EventError> {
        let Some(members) = object.as_object() else { return wrong(format!("{object} is not an object")) };
        members.iter().try_fold(EventFilter::default(), |filter, (name, value)| match name.as_str() {
            "type" if value.is_null() || value == "" => Ok(filter),
            "type" => filter.kind(text(value)?),
            "contractIds" => array(value, name)?.iter().try_fold(filter, |filter, id| filter.contract(text(id)?)),
            "topics" => array(value, name)?.iter().try_fold(filter, |filter, pattern| {
                filter.segments(&array(pattern, "a pattern")?.iter().map(text).collect::<Result<Vec<_>, _>>()?)
            }),
            // A mistyped name would let all events pass.
            _ => wrong(format!("\"{name}\" is unknown: a filter has type, contractIds and topics")),
        })
    }

    /// Whether an event passes.
    pub fn passes(&self, event: &Event) -> bool {
        (self.types.is_empty() || self.types.contains(&event.is_system))
            && (self.contracts.is_empty() || event.contract.is_some_and(|id| self.contracts.contains(&id)))
            && (self.patterns.is_empty() || self.patterns.iter().any(|pattern| pattern.matches(&event.topics)))
    }
}

/// `null` counts as an empty array.
fn array<'a>(value: &'a Value, name: &str) -> Result<&'a [Value], EventError> {
    match value {
        Value::Array(values) => Ok(values),
        Value::Null => Ok(&[]),
        _ => wrong(format!("{name} must be an array")),
    }
}

fn text(value: &Value) -> Result<&str, EventError> {
    value.as_str().map_or_else(|| wrong(format!("{value} is not a string")), Ok)
}

impl Pattern {
    fn matches(&self, topics: &[Vec<u8>]) -> bool {
        let fits = |(segment, topic): (&Segment, &Vec<u8>)| match segment {
            Segment::Any => true,
            Segment::OneOf(values) => values.contains(topic),
        };
        let count = self.segments.len();
        (topics.len() == count || self.is_open && topics.len() > count) && self.segments.iter().zip(topics).all(fits)
    }
}

impl Segment {
    fn parse(text: &str) -> Result<Segment, EventError> {
        let is_base32 = text.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9'))
            || text.to_ascii_uppercase().parse::<ScAddress>().is_ok();
        let values = match text {
            "*" => return Ok(Segment::Any),
            "**" => return wrong("** must be the last segment of its pattern".into()),
            "" => return wrong("a segment of the topics is empty: write * for any topic".into()),
            // The first three bytes of each ScVal are 0.
            _ if text.starts_with("AAAA") => {
                let xdr = STANDARD.decode(text).ok().filter(|xdr| check_xdr::decoded(xdr, |_: &ScVal| ()).is_ok());
                return xdr.map_or_else(
                    || wrong(format!("\"{text}\" is not an ScVal in base64")),
                    |xdr| Ok(Segment::OneOf(vec![xdr])),
                );
            }
            _ if text.contains(['*', '"', '{', '[']) => {
                return wrong(format!(
                    "\"{text}\" is not a segment: write *, **, a plain word, an address, or an ScVal in base64"
                ));
            }
            _ if is_base32 && text.len() >= ADDRESS_CHARS - 8 => match text.parse::<ScAddress>() {
                Ok(address) => vec![ScVal::Address(address)],
                Err(_) => {
                    return wrong(format!(
                        "\"{text}\" is not a valid address: its length or its checksum is wrong, or it has small letters"
                    ));
                }
            },
            _ => {
                let symbol = text.try_into().ok().map(|text| ScVal::Symbol(ScSymbol(text)));
                symbol.into_iter().chain(text.try_into().ok().map(|text| ScVal::String(ScString(text)))).collect()
            }
        };
        Ok(Segment::OneOf(values.iter().filter_map(|value| value.to_xdr(Limits::none()).ok()).collect()))
    }
}
