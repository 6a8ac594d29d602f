//! Links: each relative link of a document, and each `docs/PAGE.md#ANCHOR` elsewhere, leads to a place that is there.

use std::collections::{BTreeMap, BTreeSet};

use super::{File, Findings};

/// Links that lead nowhere. `names` has all files, also pictures and others that are no text.
pub fn check(files: &[File], names: &[String]) -> Findings {
    let pages: BTreeMap<&str, BTreeSet<String>> =
        files.iter().filter(|file| file.name.ends_with(".md")).map(|file| (&*file.name, anchors(&file.text))).collect();
    let mut places: BTreeSet<&str> = files.iter().map(|file| &file.name).chain(names).map(String::as_str).collect();
    for file in files {
        places.extend(file.name.match_indices('/').map(|(at, _)| &file.name[..at]));
    }
    let mut findings = Vec::new();
    for File { name, text } in files {
        let page = pages.contains_key(&**name);
        // The pages of a test's sample are not there.
        let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        for (line, target) in if page { links(text) } else { citations(text) } {
            let (path, anchor) = target.split_once('#').unwrap_or((&target, ""));
            let path = match path {
                "" => Some(name.clone()),
                path if page => resolve(name, path),
                path => Some(path.into()),
            };
            let there = path.as_deref().is_some_and(|path| places.contains(path));
            let lack = match path.as_deref().and_then(|path| pages.get(path)) {
                _ if !there => "no such file",
                Some(anchors) if !anchor.is_empty() && !anchors.contains(anchor) => "no heading with this anchor",
                _ => continue,
            };
            findings.push(format!("{name}:{line}: link to \"{target}\": {lack}"));
        }
    }
    findings
}

/// The path that `link` means on the page `from`; none when it leaves the repository.
fn resolve(from: &str, link: &str) -> Option<String> {
    let mut parts: Vec<&str> = from.split('/').collect();
    parts.pop();
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop()?,
            part => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

/// The lines of a document outside code blocks, with their numbers.
fn plain_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut code = false;
    text.lines().enumerate().filter_map(move |(at, line)| {
        let fence = line.trim_start().starts_with("```");
        code ^= fence;
        (!code && !fence).then_some((at + 1, line))
    })
}

/// The relative links of a document: `[text](target)`.
fn links(text: &str) -> Vec<(usize, String)> {
    let mut links = Vec::new();
    for (number, line) in plain_lines(text) {
        // Every second part stands in backticks.
        let line: String = line.split('`').step_by(2).collect();
        for (at, _) in line.match_indices("](") {
            let target = line[at + 2..].split([')', ' ']).next().unwrap_or_default();
            if !target.contains("://") && !target.starts_with("mailto:") {
                links.push((number, target.into()));
            }
        }
    }
    links
}

/// The pages and anchors that a source or a configuration file names.
fn citations(text: &str) -> Vec<(usize, String)> {
    let mut citations = Vec::new();
    for (number, line) in text.lines().enumerate() {
        for (at, _) in line.match_indices("docs/").filter(|(at, _)| super::places::begins_a_word(line, *at)) {
            let named = |letter: char| letter.is_ascii_alphanumeric() || "/._-".contains(letter);
            let rest = &line[at..];
            let path = &rest[..rest.find(|letter| !named(letter)).unwrap_or(rest.len())];
            let Some((path, after)) = path.rsplit_once(".md").filter(|(_, after)| matches!(*after, "" | ".")) else {
                continue;
            };
            let tail = rest[path.len() + 3..].strip_prefix('#').filter(|_| after.is_empty()).unwrap_or_default();
            let anchor = tail.split(|letter: char| !letter.is_alphanumeric() && !"_-".contains(letter)).next();
            // A name in capitals stands for any page.
            let name = path.rsplit('/').next().unwrap_or_default();
            if name != "README" && !name.contains(|letter: char| letter.is_ascii_lowercase()) {
                continue;
            }
            // An anchor that begins with "{" is put in when the program runs.
            let anchor = anchor.filter(|anchor| !anchor.is_empty()).map(|anchor| format!("#{anchor}"));
            citations.push((number + 1, format!("{path}.md{}", anchor.unwrap_or_default())));
        }
    }
    citations
}

/// The anchors that a web page of this document has: one for each heading.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut anchors = BTreeSet::new();
    for (_, line) in plain_lines(text) {
        let level = line.bytes().take_while(|byte| *byte == b'#').count();
        if !(1..=6).contains(&level) || !line[level..].starts_with(' ') {
            continue;
        }
        let anchor = anchor(line[level..].trim());
        let numbered = (1..).map(|count| format!("{anchor}-{count}"));
        let free = std::iter::once(anchor.clone()).chain(numbered).find(|anchor| !anchors.contains(anchor));
        anchors.extend(free);
    }
    anchors
}

/// The anchor of a heading, as GitHub makes it.
fn anchor(heading: &str) -> String {
    let mut shown = String::new();
    let mut rest = heading;
    // Of a link only its text is shown.
    while let Some((before, after)) = rest.split_once("](") {
        shown.push_str(before);
        rest = after.split_once(')').map_or("", |(_, after)| after);
    }
    shown.push_str(rest);
    let letter = |letter: char| match letter {
        ' ' => Some('-'),
        '_' | '-' => Some(letter),
        _ => letter.is_alphanumeric().then_some(letter),
    };
    shown.to_lowercase().chars().filter_map(letter).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(name: &str, text: &str) -> Vec<String> {
        let page = "# Install `it`\n```\n# no heading\n```\n## A [b](c.md) & c_d, e-f\n## Twice\n## Twice\n";
        let files = [("docs/a/page.md", page), ("config/x.toml", ""), ("docs/a/c.md", ""), (name, text)];
        let files = files.map(|(name, text)| File { name: name.into(), text: text.into() });
        check(&files, &["docs/picture.png".into()])
    }

    #[test]
    fn links_of_documents_resolve() {
        let good = "[a](a/page.md#install-it) [b](a/page.md#a-b--c_d-e-f) [c](a/page.md#twice-1)\n[d](../config/x.toml) [e](a)\n\
                    [f](https://a.b/c) `[g](no.md)` [h](#here) ![i](picture.png)\n# Here\n";
        assert_eq!(texts("docs/b.md", good), Vec::<String>::new());
        let bad = "[a](page.md)\n[b](a/page.md#no-heading)\n[c](#there)\n[d](../../x)";
        let lack = [
            "1: link to \"page.md\": no such file",
            "2: link to \"a/page.md#no-heading\": no heading with this anchor",
        ];
        let lack = lack
            .into_iter()
            .chain(["3: link to \"#there\": no heading with this anchor", "4: link to \"../../x\": no such file"]);
        assert_eq!(texts("docs/b.md", bad), lack.map(|lack| format!("docs/b.md:{lack}")).collect::<Vec<_>>());
    }

    #[test]
    fn pages_that_sources_name_are_there() {
        let good = "// See docs/a/page.md#install-it.\n// See docs/a/page.md.\nf(\"docs/a/page.md#{anchor}\"); // /usr/docs/x.md";
        assert_eq!(texts("a.rs", good), Vec::<String>::new());
        assert_eq!(texts("a.rs", "\n// docs/x.md"), ["a.rs:2: link to \"docs/x.md\": no such file"]);
        let anchor = "a.toml:1: link to \"docs/a/page.md#x\": no heading with this anchor";
        assert_eq!(texts("a.toml", "# docs/a/page.md#x, or"), [anchor]);
    }
}
