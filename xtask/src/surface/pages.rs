//! Reads names from the reference pages: commands, flags, TOML keys, metrics, exit codes.

use std::collections::BTreeSet;

use serde_json::Value;

/// Limit for nested TOML keys. Types in the schema have names, so a type could contain itself.
const DEPTH_MAX: usize = 12;

/// Commands, flags and exit codes on the page `cli`.
pub fn command_line(page: &str) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    let (mut command, mut position) = ("", 0);
    for line in page.lines() {
        if let Some(codes) = line.strip_prefix("Exit codes: ") {
            let number =
                |part: &str| part.trim().split(' ').next().filter(|word| word.parse::<u8>().is_ok()).map(String::from);
            // The first line is for all commands. The others repeat it.
            lines.extend(codes.split(';').filter_map(number).map(|code| format!("exit {code}")));
        } else if let Some(name) = line.strip_prefix("## ") {
            (command, position) = (name, 0);
            lines.insert(format!("command {command}"));
        } else if let Some(new) = line.strip_circumfix("Old name of `", "`.") {
            let (new, old) = (format!(" {new} "), format!(" {command} "));
            let same = lines.iter().filter(|line| line.contains(&new)).map(|line| line.replacen(&new, &old, 1));
            let same: Vec<String> = same.collect();
            lines.extend(same);
        } else if let Some([argument, meaning, default]) = cells(line) {
            let Some(argument) = argument.strip_circumfix('`', '`') else { continue };
            let flags: Vec<&str> = argument.split([' ', ',']).filter(|word| word.starts_with('-')).collect();
            let takes = argument.split(' ').any(|word| !word.is_empty() && !word.starts_with('-'));
            // A short name has its own line, so that it does not change the line of the long one.
            let mut names: Vec<String> = flags.iter().map(|flag| format!("flag {command} {flag}")).collect();
            if flags.is_empty() {
                position += 1;
                names.push(format!("argument {command} {position}"));
            }
            let mut facts = Vec::new();
            if takes && !flags.is_empty() {
                facts.push("takes a value".to_string());
            }
            if argument.ends_with('…') {
                facts.push("many".into());
            }
            match default.trim_matches('`') {
                "" => {}
                "required" => facts.push("required".into()),
                value => facts.push(format!("default {value}")),
            }
            for name in names {
                lines.insert(with_facts(&name, &facts));
                lines.extend(choices(&meaning).map(|choice| format!("{name} = {choice}")));
            }
        }
    }
    lines
}

/// The three cells of a table row. A bar inside a cell is `\|`.
fn cells(line: &str) -> Option<[String; 3]> {
    let row = line.strip_circumfix("| ", '|')?.replace("\\|", "\u{1}");
    let cells: Vec<String> = row.split('|').map(|cell| cell.trim().replace('\u{1}', "|")).collect();
    cells.try_into().ok()
}

/// The fixed values in "… One of `a`, `b`.".
fn choices(meaning: &str) -> impl Iterator<Item = &str> {
    let list = meaning.rsplit_once("One of `").and_then(|(_, list)| list.strip_suffix("`."));
    list.into_iter().flat_map(|list| list.split("`, `"))
}

/// The metrics on the page `metrics`, with type and labels.
pub fn metrics(page: &str) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for line in page.lines().filter(|line| line.starts_with("| `sluice_")) {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let [_, name, kind, labels, ..] = cells[..] else { continue };
        let mut facts = vec![kind.to_string()];
        let mut labels: Vec<&str> = labels.split('`').skip(1).step_by(2).collect();
        labels.sort_unstable();
        facts.extend(labels.iter().map(|label| format!("label {label}")));
        lines.insert(with_facts(&format!("metric {}", name.trim_matches('`')), &facts));
    }
    lines
}

/// The TOML keys in the schema, with type, default and limits. Each fixed value has its own line.
pub fn keys(schema: &Value) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    walk(schema, schema, "", 0, &mut lines);
    lines
}

fn walk(schema: &Value, node: &Value, path: &str, depth: usize, lines: &mut BTreeSet<String>) {
    if depth > DEPTH_MAX {
        return;
    }
    let required =
        |name: &str| node["required"].as_array().is_some_and(|names| names.iter().any(|known| known == name));
    for (name, value) in node["properties"].as_object().into_iter().flatten() {
        let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
        lines.insert(key(schema, value, &path, required(name)));
        walk(schema, value, &path, depth + 1, lines);
    }
    if node["items"].is_object() {
        walk(schema, &node["items"], &format!("{path}[]"), depth + 1, lines);
    }
    for value in node.get("const").into_iter().chain(node["enum"].as_array().into_iter().flatten()) {
        lines.insert(format!("key {path} = {value}"));
    }
    for part in parts(schema, node) {
        walk(schema, part, path, depth + 1, lines);
    }
}

/// The schemas that a schema refers to: its type and its alternatives.
fn parts<'a>(schema: &'a Value, node: &'a Value) -> impl Iterator<Item = &'a Value> {
    let named = node["$ref"].as_str().and_then(|name| schema.pointer(name.strip_prefix('#')?));
    let groups = ["allOf", "anyOf", "oneOf"].into_iter().filter_map(|group| node[group].as_array());
    named.into_iter().chain(groups.flatten())
}

fn key(schema: &Value, node: &Value, path: &str, required: bool) -> String {
    let mut types = BTreeSet::new();
    let (mut least, mut most) = (None, None);
    gather(schema, node, 0, &mut |part| {
        let several = part["type"].as_array().into_iter().flatten().filter_map(Value::as_str);
        types.extend(part["type"].as_str().into_iter().chain(several));
        least = least.take().or(part.get("minimum").map(Value::to_string));
        most = most.take().or(part.get("maximum").map(Value::to_string));
    });
    // "null" only means that the key is optional.
    types.remove("null");
    let mut facts: Vec<String> = types.into_iter().map(String::from).collect();
    if required {
        facts.push("required".into());
    }
    // A table has no default of its own, only its keys.
    if let Some(default) = node.get("default").filter(|default| !default.is_null() && !default.is_object()) {
        facts.push(format!("default {default}"));
    }
    // Durations and sizes are text, so only the description has their limits.
    let (lowest, highest) = limits(node["description"].as_str().unwrap_or_default());
    facts.extend(lowest.or(least).map(|value| format!("min {value}")));
    facts.extend(highest.or(most).map(|value| format!("max {value}")));
    with_facts(&format!("key {path}"), &facts)
}

/// Calls `take` with a schema and all schemas that it refers to.
fn gather<'a>(schema: &'a Value, node: &'a Value, depth: usize, take: &mut impl FnMut(&'a Value)) {
    take(node);
    if depth < DEPTH_MAX {
        parts(schema, node).for_each(|part| gather(schema, part, depth + 1, take));
    }
}

/// The lowest and the highest value in "Limits: 100ms to 1h; …", "… at least 4KiB", "… at most 1day".
fn limits(description: &str) -> (Option<String>, Option<String>) {
    let Some((_, text)) = description.rsplit_once("Limits: ") else { return (None, None) };
    let value = |word: &str| {
        let word = word.trim_end_matches(['.', ',']);
        word.trim_start_matches('-').starts_with(|first: char| first.is_ascii_digit()).then(|| word.to_string())
    };
    let (mut least, mut most) = (None, None);
    for clause in text.split(';') {
        let words: Vec<&str> = clause.split_whitespace().collect();
        match words[..] {
            [low, "to", high, ..] => (least, most) = (least.or(value(low)), most.or(value(high))),
            ["at", "least", low, ..] => least = least.or(value(low)),
            ["at", "most", high, ..] => most = most.or(value(high)),
            _ => {}
        }
    }
    (least, most)
}

fn with_facts(name: &str, facts: &[String]) -> String {
    if facts.is_empty() { name.to_string() } else { format!("{name}: {}", facts.join(", ")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(lines: &[&str]) -> BTreeSet<String> {
        lines.iter().map(ToString::to_string).collect()
    }

    #[test]
    fn commands_flags_and_exit_codes_are_found() {
        let page = "Exit codes: 0 done; 1 a difference was found.\n\n## sluice\n\n| command | what it does |\n| --- | --- |\n\
                    | `sluice run` | Start |\n\n## sluice run\n\n| argument | meaning | default |\n| --- | --- | --- |\n\
                    | `FILE…` | Files | required |\n| `-j, --json` | JSON |  |\n\
                    | `--linger N\\|auto` | Wait | `auto` |\n| `--to KIND` | Form. One of `csv`, `hex`. | `csv` |\n";
        let expected = [
            "argument sluice run 1: many, required",
            "command sluice",
            "command sluice run",
            "exit 0",
            "exit 1",
            "flag sluice run --linger: takes a value, default auto",
            "flag sluice run --to = csv",
            "flag sluice run --to = hex",
            "flag sluice run --to: takes a value, default csv",
            "flag sluice run --json",
            "flag sluice run -j",
        ];
        assert_eq!(command_line(page), set(&expected));
    }

    #[test]
    fn the_old_name_of_a_command_has_its_flags() {
        let page = "## sluice new\n\n| `--json` | JSON |  |\n\n## sluice old\n\nOld name of `sluice new`.\n";
        let expected = ["command sluice new", "command sluice old", "flag sluice new --json", "flag sluice old --json"];
        assert_eq!(command_line(page), set(&expected));
    }

    #[test]
    fn metrics_have_their_labels() {
        let page =
            "| metric | type | labels | unit |\n| `sluice_a_total` | counter | `side`, `feed` | frames | x |  |\n";
        assert_eq!(metrics(page), set(&["metric sluice_a_total: counter, label feed, label side"]));
    }

    #[test]
    fn keys_have_type_default_limits_and_fixed_values() {
        let schema = serde_json::json!({
            "definitions": {
                "Size": {"type": ["string", "integer"], "minimum": 0},
                "Idle": {"oneOf": [{"const": "spin", "type": "string"}, {"const": "park", "type": "string"}]},
                "Feed": {"required": ["name"], "properties": {
                    "name": {"type": "string"},
                    "idle": {"allOf": [{"$ref": "#/definitions/Idle"}], "default": "park"},
                    "arena": {"allOf": [{"$ref": "#/definitions/Size"}], "description": "Limits: 4KiB to 1TiB; a power of two."},
                    "hold": {"type": ["string", "null"], "default": null, "description": "Limits: at most 1h."},
                }},
            },
            "properties": {"feed": {"type": "array", "items": {"$ref": "#/definitions/Feed"}}},
        });
        let expected = [
            "key feed: array",
            "key feed[].arena: integer, string, min 4KiB, max 1TiB",
            "key feed[].hold: string, max 1h",
            "key feed[].idle = \"park\"",
            "key feed[].idle = \"spin\"",
            "key feed[].idle: string, default \"park\"",
            "key feed[].name: string, required",
        ];
        assert_eq!(keys(&schema), set(&expected));
    }
}
