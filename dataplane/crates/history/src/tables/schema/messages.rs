//! The messages of a schema: header, fields, groups and data of variable length.

use std::collections::HashMap;

use super::types::{BLOCK_BYTES_MAX, DEPTH_MAX, Types, name, refuse_include};
use super::xml::Element;
use super::{Block, Content, Counts, Encoding, Field, Header, Number, Outline, Refusal, Rules, Schema, Tail, Template};
use crate::tables::columns::Role;

/// Most fields of a message or a group, with the members of their composites.
const FIELDS_MAX: usize = 1_000;
const MESSAGES_MAX: usize = 2_000;

pub(super) fn schema(root: &Element, rules: Rules) -> Result<Schema, Refusal> {
    if root.name != "messageSchema" {
        return Err(root.refuse(format!("an SBE schema begins with <messageSchema>, not with <{}>", root.name)));
    }
    root.children.iter().try_for_each(refuse_include)?;
    let is_big = match root.get("byteOrder") {
        None | Some("littleEndian") => false,
        Some("bigEndian") => true,
        Some(other) => return Err(root.refuse(format!("byteOrder=\"{other}\" must be littleEndian or bigEndian"))),
    };
    let types = Types::new(root, is_big, rules)?;
    let number = |attribute| root.number(attribute, u32::MAX as usize).map(|number| number.unwrap_or(0) as i64);
    let (id, version, header) = (number("id")?, number("version")?, header(root, &types)?);
    // SBE 2.0 has the messages in an element of their own.
    let lists = root.children.iter().filter(|child| child.name == "messages").chain([root]);
    let (mut templates, mut lines) = (Vec::new(), HashMap::new());
    for message in lists.flat_map(|list| &list.children).filter(|child| child.name == "message") {
        let id = match message.need("id")?.as_bytes() {
            [letter] if letter.is_ascii_alphabetic() => usize::from(*letter),
            _ => message.number("id", u16::MAX.into())?.unwrap_or_default(),
        };
        if let Some(line) = lines.insert(id, message.line) {
            return Err(message.refuse(format!("the message in line {line} has the id {id} too")));
        }
        if templates.len() == MESSAGES_MAX {
            return Err(message.refuse(format!("the schema has more than {MESSAGES_MAX} messages")));
        }
        let block = block(message, &types, 0)?;
        let defines = has(&block, &|block| block.symbol.is_some() && block.instrument.is_some());
        let is_anonymous = !has(&block, &|block| block.symbol.is_some() || block.instrument.is_some())
            && has(&block, &|block| block.fields.iter().any(names_order));
        templates.push(Template { id, name: name(message)?, version, defines, is_anonymous, block, table: 0 });
    }
    if templates.is_empty() {
        return Err(root.refuse("the schema has no <message>".into()));
    }
    Ok(Schema { id, version, header, templates })
}

/// Whether a block, or one of its groups, passes a test.
fn has(block: &Block, test: &dyn Fn(&Block) -> bool) -> bool {
    let in_group = |tail: &Tail| matches!(&tail.content, Content::Entries { block, .. } if has(block, test));
    test(block) || block.tail.iter().any(in_group)
}

fn names_order(field: &Field) -> bool {
    let name = field.name.to_ascii_lowercase().replace('_', "");
    ["orderid", "orderref", "ordernumber", "tradeid", "executionid", "matchid"].iter().any(|word| name.contains(word))
}

fn header(root: &Element, types: &Types<'_>) -> Result<Header, Refusal> {
    let name = root.get("headerType").unwrap_or("messageHeader");
    let header = types.named(name, root)?;
    let member = |name| types.member(&header, name);
    Ok(Header {
        bytes: header.end,
        template: member("templateId").ok_or_else(|| root.refuse(format!("the composite {name} has no templateId")))?,
        block_length: member("blockLength"),
        schema: member("schemaId"),
        version: member("version"),
        has_exact_lengths: root.get("exactLengths") == Some("true"),
        outline: outline(&header, root, types),
    })
}

fn outline(header: &Field, root: &Element, types: &Types<'_>) -> Option<Outline> {
    let counts = |header: &Field| {
        let [block_length, groups, data] =
            ["blockLength", "numGroups", "numVarDataFields"].map(|name| types.member(header, name));
        Some(Counts { block_length: block_length?, groups: groups?, data: data? })
    };
    let message = counts(header)?;
    let group = types.named("groupSizeEncoding", root).ok();
    let group = group.and_then(|group| Some((group.end, types.member(&group, "numInGroup")?, counts(&group)?)));
    // With several kinds of data, only the template knows the size of a length.
    let mut lengths = types.of_data().filter_map(|name| types.member(&types.named(name, root).ok()?, "length"));
    // Without any, it is one byte, as in Deribit's schema. If that is wrong, no header with the schema's id follows.
    let first = lengths.next().unwrap_or(Number { at: 0, bytes: 1, is_signed: false, is_big: false });
    let data = lengths.all(|other| other == first).then_some(first);
    Some(Outline { message, group, data })
}

fn block(element: &Element, types: &Types<'_>, depth: usize) -> Result<Block, Refusal> {
    let (mut block, mut next, mut count) = (Block::default(), 0, 0);
    for child in &element.children {
        match child.name.as_str() {
            "field" => {
                let at = child.number("offset", BLOCK_BYTES_MAX)?.unwrap_or(next);
                let Some(field) = types.field(child, at)? else { continue };
                (next, block.bytes) = (field.end, block.bytes.max(field.end));
                if !field.is_optional {
                    block.least = block.least.max(field.end);
                }
                count += note(&mut block, &field, field.since);
                block.fields.push(field);
            }
            "group" | "data" => {
                block.tail.push(tail(child, types, depth)?);
                count += 1;
            }
            other => {
                let what = format!("<{other}> cannot be in a <{}>: write <field>, <group> or <data>", element.name);
                return Err(child.refuse(what));
            }
        }
        if count > FIELDS_MAX {
            return Err(child.refuse(format!("a <{}> has at most {FIELDS_MAX} fields", element.name)));
        }
    }
    block.bytes = block.bytes.max(element.number("blockLength", BLOCK_BYTES_MAX)?.unwrap_or(0));
    Ok(block)
}

/// Notes the limits of a field, and whether it names an instrument. Returns the number of fields in it.
fn note(block: &mut Block, field: &Field, since: i64) -> usize {
    let own = || Field { since, ..field.clone() };
    match field.role {
        Role::Symbol => _ = block.symbol.get_or_insert_with(own),
        Role::Class => _ = block.class.get_or_insert_with(own),
        Role::Instrument { .. } => _ = block.instrument.get_or_insert_with(own),
        Role::None | Role::Rising | Role::Label | Role::Hash => {}
    }
    match &field.encoding {
        Encoding::Composite { fields, .. } => fields.iter().map(|member| note(block, member, since)).sum(),
        Encoding::Number { number, null, limits: Some((low, high)), .. } => {
            block.limits.push((*number, *null, *low, *high));
            1
        }
        _ => 1,
    }
}

fn tail(element: &Element, types: &Types<'_>, depth: usize) -> Result<Tail, Refusal> {
    if depth == DEPTH_MAX {
        return Err(element.refuse(format!("more than {DEPTH_MAX} groups are inside each other")));
    }
    types.count(element)?;
    let (header_type, counter) = match element.name.as_str() {
        "group" => (element.get("dimensionType").unwrap_or("groupSizeEncoding"), "numInGroup"),
        _ => (element.need("type")?, "length"),
    };
    let header = types.named(header_type, element)?;
    let count = types.member(&header, counter);
    let count = count.ok_or_else(|| element.refuse(format!("the composite {header_type} has no {counter}")))?;
    let after_count = count.at as usize + usize::from(count.bytes);
    let (header, content) = match element.name.as_str() {
        "group" => {
            let block_length = types.member(&header, "blockLength");
            (header.end, Content::Entries { block_length, block: block(element, types, depth + 1)?.into() })
        }
        // Some schemas do not give the data itself the length 0.
        _ if types.is_text(header_type) => (after_count, Content::Text),
        _ => (after_count, Content::Bytes),
    };
    let since = element.number("sinceVersion", u32::MAX as usize)?.unwrap_or(0) as i64;
    Ok(Tail { name: name(element)?, since, header, count, content, column: 0 })
}
