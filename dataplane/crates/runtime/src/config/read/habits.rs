//! Lines that are right in other formats and wrong in TOML, and what to write.

/// Explains a line that the parser refuses. `None`: use the parser's own message.
pub(crate) fn habit(line: &str) -> Option<String> {
    let line = line.trim();
    if line.starts_with("```") {
        return Some("this is Markdown around the text: remove the line".into());
    }
    if [";", "//", "--", "/*"].iter().any(|sign| line.starts_with(sign)) && line != "---" {
        return Some("a comment begins with \"#\"".into());
    }
    if line.starts_with(['{', '<', '}']) || line == "---" {
        return Some("this is JSON, YAML or XML: a configuration is in TOML, as config/default.toml".into());
    }
    let end = line.find(|c: char| !c.is_ascii_alphanumeric() && !"_-".contains(c))?;
    let (key, rest) = line.split_at(end);
    let rest = rest.trim_start();
    if key.is_empty() {
        return None;
    }
    if rest.starts_with(':') {
        return Some(format!("write \"=\" between the setting and its value: {key} = …"));
    }
    value(key, rest.strip_prefix('=')?.trim())
}

/// The mistake in the value of a key.
fn value(key: &str, value: &str) -> Option<String> {
    if value.is_empty() || value.starts_with('#') {
        return Some(format!("{key} has no value: write one after \"=\", or remove the line"));
    }
    if let Some(quote) = value.chars().next().filter(|c| "\"'".contains(*c)) {
        return match value[1..].split_once(quote) {
            None => Some(format!("the closing {quote} is missing")),
            Some((_, rest)) if [",", ";"].contains(&rest.trim()) => {
                Some(format!("remove the \"{}\" at the end of the line", rest.trim()))
            }
            Some(_) => None,
        };
    }
    if value.starts_with(['[', '{']) {
        return None;
    }
    let bare = value.split('#').next().unwrap_or_default().trim().trim_end_matches([',', ';']);
    match bare.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" => return Some(format!("write {key} = true")),
        "false" | "no" | "off" => return Some(format!("write {key} = false")),
        "null" | "none" | "nil" => return Some(format!("TOML has no {bare}: remove the line")),
        _ => {}
    }
    let number = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    if number(bare) {
        let plain = bare.trim_start_matches('0');
        let plain = if plain.is_empty() { "0" } else { plain };
        return (plain != value).then(|| format!("write {key} = {plain}"));
    }
    if bare.contains(',') && bare.split(',').all(number) {
        return Some(format!("{bare} is not a number: write a fraction with a point, and thousands as 1_000"));
    }
    if bare.split_once('-').is_some_and(|(first, last)| number(first) && number(last)) {
        return Some(format!("{bare} is not a value: write one number, or text in quotes"));
    }
    let plain = !bare.contains(['"', '\\']);
    plain.then(|| format!("{bare} is text: put it in quotes: {key} = \"{bare}\""))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_habit_has_its_answer() {
        for (line, part) in [
            ("drain = 20ms", "drain = \"20ms\""),
            ("listen = 127.0.0.1:9480 # here", "listen = \"127.0.0.1:9480\""),
            ("listen: \"x\"", "write \"=\" between the setting and its value: listen = "),
            ("  mlock = True", "write mlock = true"),
            ("mlock = no", "write mlock = false"),
            ("drain = \"1s\",", "remove the \",\""),
            ("drain = \"1s", "the closing \" is missing"),
            ("cpu = 010", "write cpu = 10"),
            ("cpu = 1,5", "a fraction with a point"),
            ("cpu = 1-3", "write one number"),
            ("cpu =", "has no value"),
            ("cpu = null", "remove the line"),
            ("; x", "begins with \"#\""),
            ("// x", "begins with \"#\""),
            ("{\"a\": 1}", "JSON"),
            ("```toml", "Markdown"),
        ] {
            assert!(habit(line).is_some_and(|message| message.contains(part)), "{line}: {:?}", habit(line));
        }
        for line in ["", "[control", "drain \"1s\"", "a = [1,", "= 5", "ü = 1", "cpu = 99999999999999999999"] {
            assert_eq!(habit(line), None, "{line}");
        }
    }
}
