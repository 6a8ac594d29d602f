//! The types of a schema: how each is read, and which column it gets.

use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::sync::Arc;

use super::xml::Element;
use super::{Encoding, Field, Number, Refusal, Rules};
use crate::tables::columns::{DIGITS_MAX, Role, SHORT_DIGITS, Type};

/// Most composites, or groups, inside each other.
pub(super) const DEPTH_MAX: usize = 8;
/// Most bytes of a block: no packet is longer.
pub(super) const BLOCK_BYTES_MAX: usize = u16::MAX as usize;
/// Most fields of a schema, with the members of its composites. CME has about 2,000.
const FIELDS_MAX: usize = 100_000;
const NAME_BYTES_MAX: usize = 128;
/// The exponents of decimals whose values fit into a column.
const EXPONENTS: std::ops::RangeInclusive<i32> = -18..=18;

/// The names of the fields with the number of an instrument, its symbol and its share class: in small letters, and without `_`.
const INSTRUMENTS: [&str; 4] = ["securityid", "instrumentid", "symbolindex", "stocklocate"];

const SYMBOLS: [&str; 2] = ["symbol", "mnemonic"];
const CLASSES: [&str; 2] = ["symbolsfx", "symbolsuffix"];

type Names = Arc<[(i64, String)]>;

pub(super) struct Types<'a> {
    by_name: HashMap<&'a str, &'a Element>,
    is_big: bool,
    rules: Rules,
    fields: Cell<usize>,
    /// The values of each enum. Many fields can share them.
    enums: RefCell<HashMap<*const Element, Names>>,
}

/// What a field, or a composite, says about the type in it.
#[derive(Clone, Copy, Default)]
struct Around {
    at: usize,
    depth: usize,
    is_optional: bool,
    is_time: bool,
    /// The `length` of a field.
    length: Option<usize>,
}

/// A primitive type, with the attributes of its element.
struct Simple<'a> {
    primitive: &'a str,
    number: Number,
    element: Option<&'a Element>,
}

impl Simple<'_> {
    fn get(&self, attribute: &str) -> Option<&str> {
        self.element?.get(attribute)
    }

    fn is_character(&self) -> bool {
        self.primitive == "char"
    }

    /// A value of an attribute or an element. The value of a `char` is the character itself.
    fn value(&self, text: &str, place: &Element) -> Result<i128, Refusal> {
        let (low, high) = self.number.range();
        let number = text.trim().parse().ok().filter(|number| (low..=high).contains(number));
        // MEMX has a space as a value.
        let value = match if text.len() == 1 { text } else { text.trim() }.as_bytes() {
            [byte] if self.is_character() => Some((*byte).into()),
            [] if self.is_character() => Some(if text.is_empty() { 0 } else { b' '.into() }),
            _ => number,
        };
        value.ok_or_else(|| place.refuse(format!("\"{}\" is not a value of {}", text.trim(), self.primitive)))
    }

    /// The null value of an optional field (SBE 1.0, "Range attributes for integer fields").
    fn null(&self, is_optional: bool) -> Result<Option<i64>, Refusal> {
        if !is_optional && self.get("presence") != Some("optional") {
            return Ok(None);
        }
        let (low, high) = self.number.range();
        let null = match (self.get("nullValue"), self.element) {
            // Some schemas write the null value of a character as a number.
            (Some("0"), _) | (None, _) if self.is_character() => 0,
            (Some(text), Some(element)) => self.value(text, element)?,
            _ if self.number.is_signed => low,
            _ => high,
        };
        Ok(Some(null as i64))
    }
}

impl<'a> Types<'a> {
    pub fn new(root: &'a Element, is_big: bool, rules: Rules) -> Result<Types<'a>, Refusal> {
        let mut by_name = HashMap::new();
        for element in root.children.iter().filter(|child| child.name == "types").flat_map(|types| &types.children) {
            refuse_include(element)?;
            by_name.insert(element.need("name")?, element);
        }
        Ok(Types { by_name, is_big, rules, fields: Cell::new(0), enums: RefCell::default() })
    }

    /// The number with this name in a composite, such as `templateId` in the header.
    pub fn member(&self, composite: &Field, name: &str) -> Option<Number> {
        let Encoding::Composite { fields, .. } = &composite.encoding else { return None };
        let field = fields.iter().find(|field| field.name.eq_ignore_ascii_case(name))?;
        match field.encoding {
            Encoding::Number { number, .. } | Encoding::Enum { number, .. } => Some(number),
            Encoding::Text if field.end == field.at + 1 => self.primitive("char", field.at),
            _ => None,
        }
    }

    /// The type with this name, at the start of its bytes. `place` names it.
    pub fn named(&self, name: &str, place: &Element) -> Result<Field, Refusal> {
        let field = self.by_type_name(name, place, Around::default())?;
        field.ok_or_else(|| place.refuse(format!("the type {name} has only constants")))
    }

    /// The names of the composites for data of variable length.
    pub fn of_data(&self) -> impl Iterator<Item = &str> {
        let is_data = |element: &Element| element.children.iter().any(|member| member.get("name") == Some("varData"));
        self.by_name.iter().filter(move |(_, element)| is_data(element)).map(|(name, _)| *name)
    }

    /// Whether the data of variable length with this type is text.
    pub fn is_text(&self, name: &str) -> bool {
        let Some(composite) = self.by_name.get(name) else { return false };
        let says_text = |element: &Element| {
            element.get("characterEncoding").is_some()
                || element.get("primitiveType") == Some("char")
                || element.get("semanticType") == Some("String")
        };
        says_text(composite) || composite.children.iter().any(says_text)
    }

    /// The field of a `<field>` or a `<ref>` whose bytes begin at `at`. `None` for a constant.
    pub fn field(&self, element: &Element, at: usize) -> Result<Option<Field>, Refusal> {
        self.inner_field(element, Around { at, ..Around::default() })
    }

    fn inner_field(&self, element: &Element, around: Around) -> Result<Option<Field>, Refusal> {
        let around = Around {
            is_optional: around.is_optional || element.get("presence") == Some("optional"),
            is_time: around.is_time || element.get("semanticType") == Some("UTCTimestamp"),
            length: match (element.name.as_str(), self.rules) {
                ("field" | "ref", Rules::Current) => element.number("length", BLOCK_BYTES_MAX)?,
                _ => None,
            },
            ..around
        };
        self.count(element)?;
        let field = match element.name.as_str() {
            _ if is_constant(element) => constant(element, around),
            "field" | "ref" => self.by_type_name(element.need("type")?, element, around)?,
            _ => self.of_type(element, around)?,
        };
        let Some(field) = field else { return Ok(None) };
        let name = name(element)?;
        let bytes = field.end - field.at;
        let has_length = matches!(field.encoding, Encoding::Text | Encoding::Bytes | Encoding::Constant(_));
        if let Some(length) = around.length.filter(|length| !has_length && ![1, bytes].contains(length)) {
            return Err(element.refuse(format!("{name} has length=\"{length}\", but its type has {bytes} bytes")));
        }
        let since = element.number("sinceVersion", u32::MAX as usize)?.unwrap_or(0) as i64;
        if field.end > BLOCK_BYTES_MAX {
            return Err(element.refuse(format!("{name} ends behind byte {BLOCK_BYTES_MAX}")));
        }
        // In a composite, `sinceVersion` only says when the type was added.
        let since = if element.name == "field" { since } else { 0 };
        Ok(Some(Field { role: role(element, &name, &field, around.is_time)?, name, since, ..field }))
    }

    /// Counts a field against the limit.
    pub fn count(&self, element: &Element) -> Result<(), Refusal> {
        self.fields.set(self.fields.get() + 1);
        match self.fields.get() > FIELDS_MAX {
            true => Err(element.refuse(format!("the schema has more than {FIELDS_MAX} fields"))),
            false => Ok(()),
        }
    }

    fn by_type_name(&self, name: &str, place: &Element, around: Around) -> Result<Option<Field>, Refusal> {
        match self.by_name.get(name) {
            Some(element) => self.of_type(element, around),
            None => self.of_simple(&self.simple(name, place, around.at)?, around).map(Some),
        }
    }

    fn of_type(&self, element: &Element, around: Around) -> Result<Option<Field>, Refusal> {
        // MEMX marks its times only by the name that the standard gives them.
        let is_time = [element.get("semanticType"), element.get("name")]
            .into_iter()
            .any(|text| text.is_some_and(|text| text.starts_with("UTCTimestamp")));
        let around = Around { is_time: around.is_time || is_time, ..around };
        let simple = || self.simple(element.need("encodingType")?, element, around.at);
        match element.name.as_str() {
            "type" if is_constant(element) => Ok(constant(element, around)),
            "type" => self.of_simple(&self.of_element(element, around.at)?, around).map(Some),
            "composite" => self.composite(element, around),
            "enum" => self.of_enum(element, &simple()?, around).map(Some),
            "set" => {
                let number = simple()?.number;
                let bits = Number { is_signed: number.bytes == 8, ..number };
                let encoding = Encoding::Number { number: bits, null: None, factor: 1, limits: None };
                Ok(Some(leaf(around, number.bytes.into(), encoding, Type::Int64)))
            }
            other => {
                Err(element.refuse(format!("<{other}> is not a type: write <type>, <composite>, <enum> or <set>")))
            }
        }
    }

    fn primitive(&self, name: &str, at: usize) -> Option<Number> {
        let bytes = match name {
            "char" | "int8" | "uint8" => 1,
            "int16" | "uint16" => 2,
            "int32" | "uint32" | "float" => 4,
            // ITCH has it.
            "uint48" => 6,
            "int64" | "uint64" | "double" => 8,
            _ => return None,
        };
        Some(Number { at: at as u32, bytes, is_signed: name.starts_with("int"), is_big: self.is_big })
    }

    fn simple<'s>(&'s self, name: &'s str, place: &Element, at: usize) -> Result<Simple<'s>, Refusal> {
        match (self.by_name.get(name), self.primitive(name, at)) {
            (Some(element), _) if element.name == "type" => self.of_element(element, at),
            (_, Some(number)) => Ok(Simple { primitive: name, number, element: None }),
            (Some(_), None) => Err(place.refuse(format!("the type {name} must be a number or a character"))),
            (None, None) => Err(place.refuse(format!("the schema has no type {name}"))),
        }
    }

    fn of_element<'s>(&self, element: &'s Element, at: usize) -> Result<Simple<'s>, Refusal> {
        let primitive = element.need("primitiveType")?;
        let known = "char, int8 to int64, uint8 to uint64, uint48, float or double";
        let number = self.primitive(primitive, at);
        let number =
            number.ok_or_else(|| element.refuse(format!("{primitive} is not a primitive type: write {known}")))?;
        Ok(Simple { primitive, number, element: Some(element) })
    }

    fn of_simple(&self, simple: &Simple<'_>, around: Around) -> Result<Field, Refusal> {
        let length = simple.element.map(|element| element.number("length", BLOCK_BYTES_MAX)).transpose()?;
        let number = simple.number;
        // Some schemas give a number its size in bytes as the length. `inner_field` checks that.
        let length = around.length.filter(|_| number.bytes == 1).or(length.flatten()).unwrap_or(1);
        let bytes = length * usize::from(number.bytes);
        let around = Around { is_optional: around.is_optional || simple.get("presence") == Some("optional"), ..around };
        let is_encoded = number.bytes == 1 && simple.get("characterEncoding").is_some();
        Ok(match simple.primitive {
            _ if simple.is_character() || is_encoded && length != 1 => leaf(around, bytes, Encoding::Text, Type::Text),
            _ if length != 1 => leaf(around, bytes, Encoding::Bytes, Type::Bytes),
            "float" | "double" => {
                let null = simple.get("nullValue").filter(|_| around.is_optional).and_then(|text| text.parse().ok());
                let null = null.map(|null: f64| if number.bytes == 4 { (null as f32).into() } else { null });
                leaf(around, bytes, Encoding::Float(number, null), Type::Float)
            }
            _ => self.integer(simple, around)?,
        })
    }

    /// The highest value that the schema allows.
    fn highest(&self, simple: &Simple<'_>) -> i128 {
        let written = simple.get("maxValue").and_then(|text| text.parse().ok());
        written.unwrap_or(i128::MAX).min(simple.number.range().1)
    }

    fn integer(&self, simple: &Simple<'_>, around: Around) -> Result<Field, Refusal> {
        let (number, mut null) = (simple.number, simple.null(around.is_optional)?);
        let (long, mut limits) = (i128::from(i64::MAX), None);
        let kind = match number.range().1 {
            high if high <= i128::from(i32::MAX) => Type::Int32,
            high if high <= long => Type::Int64,
            _ if around.is_time || self.highest(simple) <= long => {
                (null, limits) = (null.or(Some(-1)), Some((0, long)));
                Type::Int64
            }
            _ => Type::Decimal { digits: 20, scale: 0 },
        };
        if simple.get("checked") == Some("true") {
            limits = Some((number.range().0, self.highest(simple)));
        }
        Ok(leaf(around, number.bytes.into(), Encoding::Number { number, null, factor: 1, limits }, kind))
    }

    fn of_enum(&self, element: &Element, simple: &Simple<'_>, around: Around) -> Result<Field, Refusal> {
        let known = self.enums.borrow().get(&std::ptr::from_ref(element)).cloned();
        let names = match known {
            Some(names) => names,
            None => {
                let value = |value: &Element| Ok((simple.value(&value.text, value)? as i64, name(value)?));
                let mut names = element.children.iter().map(value).collect::<Result<Vec<_>, Refusal>>()?;
                names.sort_by_key(|(value, _)| *value);
                self.enums.borrow_mut().entry(element).or_insert(names.into()).clone()
            }
        };
        let (number, is_character) = (simple.number, simple.is_character());
        let encoding = Encoding::Enum { number, null: simple.null(around.is_optional)?, is_character, names };
        Ok(leaf(around, number.bytes.into(), encoding, Type::Text))
    }

    fn composite(&self, element: &Element, around: Around) -> Result<Option<Field>, Refusal> {
        if around.depth == DEPTH_MAX {
            return Err(element.refuse(format!("more than {DEPTH_MAX} composites are inside each other")));
        }
        let decimal = self.mantissa(element);
        let sent = element.children.iter().filter(|member| !is_constant(member));
        if let Some((mantissa, exponent)) = decimal.filter(|_| sent.count() == 1) {
            let offset = mantissa.number("offset", BLOCK_BYTES_MAX)?.unwrap_or(0);
            let field = self.decimal(mantissa, exponent, Around { at: around.at + offset, ..around })?;
            return Ok(Some(Field { at: around.at, ..field }));
        }
        let (mut fields, mut next, mut end) = (Vec::new(), around.at, around.at);
        for member in &element.children {
            let at = member.number("offset", BLOCK_BYTES_MAX)?.map_or(next, |offset| around.at + offset);
            // The first member shows whether an optional composite is null (SBE 1.0, "Null value of a composite type").
            let is_optional = around.is_optional && fields.is_empty();
            let inner = Around { at, depth: around.depth + 1, is_optional, ..around };
            let field = match decimal.filter(|(mantissa, _)| std::ptr::eq(*mantissa, member)) {
                Some((_, exponent)) => Some(Field { name: name(member)?, ..self.decimal(member, exponent, inner)? }),
                None => self.inner_field(member, inner)?,
            };
            if let Some(field) = field {
                (next, end) = (field.end, end.max(field.end));
                fields.push(field);
            }
        }
        let has_fields = !fields.is_empty();
        let encoding = Encoding::Composite { fields, absent: Vec::new() };
        Ok(has_fields.then(|| leaf(around, end - around.at, encoding, Type::Struct(Vec::new()))))
    }

    /// The mantissa of a composite, and its constant exponent. Coinbase names the mantissa `price`, so the only number counts too.
    fn mantissa<'e>(&self, composite: &'e Element) -> Option<(&'e Element, &'e Element)> {
        let is = |member: &Element, name: &str| member.get("name").is_some_and(|own| own.eq_ignore_ascii_case(name));
        let members = composite.children.iter().filter(|member| member.name == "type");
        let exponent = members.clone().find(|member| is(member, "exponent") && is_constant(member))?;
        let mut numbers = members.filter(|member| {
            let is_integer = member.get("primitiveType").is_some_and(|primitive| primitive.contains("int"));
            is_integer && !is_constant(member) && member.get("length").is_none_or(|length| length == "1")
        });
        let named = numbers.clone().find(|member| is(member, "mantissa"));
        let mantissa = match self.rules {
            Rules::Current => named.or_else(|| numbers.next().filter(|_| numbers.next().is_none())),
            Rules::Released => named.filter(|_| composite.children.len() == 2),
        };
        Some((mantissa?, exponent))
    }

    fn decimal(&self, mantissa: &Element, exponent: &Element, around: Around) -> Result<Field, Refusal> {
        let simple = self.of_element(mantissa, around.at)?;
        let power =
            exponent.text.trim().parse::<i32>().ok().filter(|power| EXPONENTS.contains(power)).ok_or_else(|| {
                let (low, high) = (EXPONENTS.start(), EXPONENTS.end());
                exponent.refuse(format!("the exponent must be a whole number from {low} to {high}"))
            })?;
        let (number, short) = (simple.number, 10i128.pow(SHORT_DIGITS.into()) - 1);
        let fits = self.highest(&simple) <= short;
        let limits = (fits && number.range().1 > short).then_some((-short, short));
        // The digits that the values need. The column has at least those of a 64-bit number.
        let digits = if limits.is_some() { short } else { number.range().1 }.ilog10() as u8 + 1;
        let (up, scale) = (power.max(0) as u8, (-power).max(0) as u8);
        let kind = Type::Decimal { digits: (digits + up).clamp(scale, DIGITS_MAX), scale };
        let null = simple.null(around.is_optional)?;
        let encoding = Encoding::Number { number, null, factor: 10i128.pow(up.into()), limits };
        let around = Around { is_optional: null.is_some(), ..around };
        Ok(leaf(around, number.bytes.into(), encoding, kind))
    }
}

fn is_constant(element: &Element) -> bool {
    element.get("presence") == Some("constant")
}

fn leaf(around: Around, bytes: usize, encoding: Encoding, kind: Type) -> Field {
    let Around { at, is_optional, .. } = around;
    let role = if around.is_time { Role::Rising } else { Role::None };
    Field { name: String::new(), at, end: at + bytes, since: 0, is_optional, encoding, kind, role, column: 0 }
}

/// A constant has a column only if the schema asks for it. So several message types can share a table.
fn constant(element: &Element, around: Around) -> Option<Field> {
    let of_enum = element.get("valueRef").and_then(|value| value.rsplit('.').next());
    let text = of_enum.unwrap_or(element.text.trim()).chars().take(NAME_BYTES_MAX).collect();
    (element.get("column") == Some("true")).then(|| leaf(around, 0, Encoding::Constant(text), Type::Text))
}

fn role(element: &Element, name: &str, field: &Field, is_time: bool) -> Result<Role, Refusal> {
    let name = name.to_ascii_lowercase().replace('_', "");
    let is = |role: &str, names: &[&str]| element.get("role").map_or(names.contains(&name.as_str()), |own| own == role);
    Ok(match (&field.encoding, &field.kind) {
        (Encoding::Text, _) if is("symbol", &SYMBOLS) => Role::Symbol,
        (Encoding::Text, _) if is("class", &CLASSES) => Role::Class,
        (Encoding::Number { number, .. }, _) if is("instrument", &INSTRUMENTS) => {
            // So few numbers are given out again in each session.
            Role::Instrument { by_stream: number.bytes <= 2 }
        }
        _ if element.get("role").is_some_and(|role| role != "none") => {
            let what = "role must be \"symbol\" or \"class\" for a text, \"instrument\" for a number, or \"none\"";
            return Err(element.refuse(what.into()));
        }
        (Encoding::Number { .. }, Type::Int64) if name.contains("time") || name.ends_with("id") => Role::Rising,
        _ if is_time => Role::Rising,
        _ => field.role,
    })
}

pub(super) fn name(element: &Element) -> Result<String, Refusal> {
    let name = element.need("name")?;
    match name.len() > NAME_BYTES_MAX {
        true => Err(element.refuse(format!("a name has at most {NAME_BYTES_MAX} bytes"))),
        false => Ok(name.into()),
    }
}

pub(super) fn refuse_include(element: &Element) -> Result<(), Refusal> {
    match element.name == "include" {
        true => Err(element.refuse("<include> is not read: put the content of that file here".into())),
        false => Ok(()),
    }
}
