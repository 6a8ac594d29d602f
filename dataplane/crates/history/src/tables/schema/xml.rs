//! An XML file as a tree of elements, each with its line.

use std::error::Error as _;

use quick_xml::events::{BytesStart, Event};
use quick_xml::{Reader, XmlVersion};
use sluice_runtime::values::near;

use super::Refusal;

/// Most elements inside each other.
const DEPTH_MAX: usize = 32;
/// Most attributes of an element. The library compares each with all before it.
const ATTRIBUTES_MAX: usize = 64;
/// Later elements get no warning.
const WARNINGS_MAX: usize = 10;

/// The attributes in `sbe.xsd` of SBE 1.0 and 2.0, and those of a fixed layout.
#[rustfmt::skip]
const ATTRIBUTES: [&str; 29] = [
    "alignment", "blockLength", "byteOrder", "characterEncoding", "deprecated", "description", "dimensionType", "encodingType", "epoch",
    "headerType", "id", "length", "maxValue", "minValue", "name", "nullValue", "offset", "package", "presence", "primitiveType",
    "semanticType", "semanticVersion", "sinceVersion", "timeUnit", "type", "valueRef", "version", "xmlns", "schemaLocation",
];
const OWN_ATTRIBUTES: [&str; 4] = ["checked", "column", "exactLengths", "role"];

/// Names are without their namespace, because each venue has another prefix.
#[derive(Debug, Default)]
pub(super) struct Element {
    pub name: String,
    pub line: usize,
    pub text: String,
    pub children: Vec<Element>,
    attributes: Vec<(String, String)>,
    /// Its attributes that have no namespace, and that neither SBE nor sluice knows.
    unknown: Vec<String>,
}

impl Element {
    pub fn get(&self, attribute: &str) -> Option<&str> {
        self.attributes.iter().find(|(name, _)| name == attribute).map(|(_, value)| value.trim())
    }

    pub fn need(&self, attribute: &str) -> Result<&str, Refusal> {
        let value = self.get(attribute).filter(|value| !value.is_empty());
        value.ok_or_else(|| self.refuse(format!("<{}> needs the attribute {attribute}", self.name)))
    }

    /// An attribute that is a whole number from 0 to `max`.
    pub fn number(&self, attribute: &str, max: usize) -> Result<Option<usize>, Refusal> {
        let parse = |text: &str| {
            let number = text.parse().ok().filter(|number| *number <= max);
            number.ok_or_else(|| self.refuse(format!("{attribute}=\"{text}\" must be a whole number from 0 to {max}")))
        };
        self.get(attribute).map(parse).transpose()
    }

    pub fn refuse(&self, what: String) -> Refusal {
        Refusal { line: self.line, what }
    }

    /// Adds a warning for each unknown attribute in it.
    pub fn warn(&self, warnings: &mut Vec<String>) {
        let known: Vec<String> = ATTRIBUTES.iter().chain(&OWN_ATTRIBUTES).map(|name| name.to_string()).collect();
        for name in &self.unknown {
            let next = near(name, &known).map_or(String::new(), |near| format!(": did you mean {near}?"));
            let (name, line, element) = (name.escape_debug(), self.line, self.name.escape_debug());
            warnings.push(format!("line {line}: sluice ignores the unknown attribute {name} of <{element}>{next}"));
        }
        for child in &self.children {
            if warnings.len() < WARNINGS_MAX {
                child.warn(warnings);
            }
        }
    }
}

/// The root element.
pub(super) fn parse(text: &str) -> Result<Element, Refusal> {
    let mut reader = Reader::from_str(text);
    let mut open = vec![Element::default()];
    let (mut line, mut counted) = (1, 0);
    let mut line_at = |position: u64| {
        let position = (position as usize).clamp(counted, text.len());
        line += text.as_bytes()[counted..position].iter().filter(|byte| **byte == b'\n').count();
        counted = position;
        line
    };
    loop {
        let line = line_at(reader.buffer_position());
        let event = match reader.read_event() {
            Ok(event) => event,
            Err(error) => return Err(Refusal { line: line_at(reader.error_position()), what: explained(&error) }),
        };
        let depth = open.len();
        let inner = open.last_mut().expect("the document stays");
        match event {
            Event::Start(_) | Event::Empty(_) if depth > DEPTH_MAX => {
                return Err(Refusal { line, what: format!("more than {DEPTH_MAX} elements are inside each other") });
            }
            Event::Start(start) => open.push(element(&start, line)?),
            Event::Empty(start) => inner.children.push(element(&start, line)?),
            // The library has checked that the element is open.
            Event::End(_) => {
                let closed = open.pop().expect("an open element");
                open.last_mut().expect("the document stays").children.push(closed);
            }
            Event::Text(text) => inner.text += &text,
            Event::CData(text) => inner.text += &text,
            Event::GeneralRef(name) => {
                let reference = format!("&{};", &*name);
                let text = quick_xml::escape::unescape(&reference);
                inner.text += &text.map_err(|error| Refusal { line, what: error.to_string() })?;
            }
            Event::Eof if depth > 1 => return Err(inner.refuse(format!("the file ends inside <{}>", inner.name))),
            Event::Eof => {
                let root = std::mem::take(&mut inner.children).into_iter().next();
                return root.ok_or(Refusal { line: 1, what: "this is not XML: give the venue's SBE schema".into() });
            }
            Event::Comment(_) | Event::Decl(_) | Event::PI(_) | Event::DocType(_) => {}
        }
    }
}

/// The library's text has only the kind of an error. The cause is in its source.
fn explained(error: &quick_xml::Error) -> String {
    error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"))
}

fn element(start: &BytesStart<'_>, line: usize) -> Result<Element, Refusal> {
    let mut element = Element { name: start.local_name().as_ref().into(), line, ..Element::default() };
    for (place, attribute) in start.attributes().enumerate() {
        let attribute = attribute.map_err(|error| element.refuse(error.to_string()))?;
        if place == ATTRIBUTES_MAX {
            return Err(element.refuse(format!("<{}> has more than {ATTRIBUTES_MAX} attributes", element.name)));
        }
        let name = attribute.key.as_ref();
        if !name.contains(':') && !ATTRIBUTES.iter().chain(&OWN_ATTRIBUTES).any(|known| *known == name) {
            element.unknown.push(name.into());
        }
        // A description can have anything. Decoding does not need it.
        if attribute.key.local_name().as_ref() != "description" {
            let value = attribute.normalized_value(XmlVersion::Implicit1_0);
            let value = value.map_err(|error| element.refuse(explained(&error)))?;
            element.attributes.push((attribute.key.local_name().as_ref().into(), value.into_owned()));
        }
    }
    Ok(element)
}
