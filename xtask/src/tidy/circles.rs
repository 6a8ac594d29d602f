//! Circles: modules of one folder that use each other can only be read and changed together.
//!
//! The files and folders of one folder form a graph: one uses another when a path in it leads there. A folder counts as one, with all
//! that is in it. A module and its parent may use each other.

use std::collections::{BTreeMap, BTreeSet};

use super::source::{self, Token};
use super::{File, Findings, in_crate};

/// A module: the `src` folder of its crate, then the names that lead to it from there.
pub type Module = Vec<String>;

/// For each module, the modules of its folder that it uses, with the place of one use.
type Graph = BTreeMap<Module, BTreeMap<Module, String>>;

/// The shortest circle of each module that uses itself through others. Each circle is reported once.
pub fn check(files: &[File]) -> Findings {
    let graph = graph(files);
    let circles = graph.keys().filter_map(|module| Some(chain(&graph, shortest_circle(&graph, module)?)));
    circles.collect::<BTreeSet<_>>().into_iter().collect()
}

/// `FOLDER: circle of modules: a uses b (place), b uses a (place)`, from the first module in the alphabet on.
fn chain(graph: &Graph, mut circle: Vec<Module>) -> String {
    let first = (0..circle.len()).min_by_key(|at| &circle[*at]).unwrap_or_default();
    circle.rotate_left(first);
    let name = |module: &Module| module.last().cloned().unwrap_or_default();
    let step = |(at, from): (usize, &Module)| {
        let to = &circle[(at + 1) % circle.len()];
        format!("{} uses {} ({})", name(from), name(to), graph[from][to])
    };
    let steps: Vec<String> = circle.iter().enumerate().map(step).collect();
    let folder = circle[0][..circle[0].len() - 1].join("/");
    format!("{folder}: circle of modules: {}", steps.join(", "))
}

fn graph(files: &[File]) -> Graph {
    let sources = || files.iter().filter_map(|file| Some((file, module(&file.name)?)));
    let tests: BTreeSet<Module> = sources().flat_map(|(file, module)| test_modules(&file.text, &module)).collect();
    let is_test = |module: &Module| (1..=module.len()).any(|length| tests.contains(&module[..length]));
    let modules: BTreeSet<Module> =
        sources().flat_map(|(_, module)| (0..=module.len()).map(move |length| module[..length].to_vec())).collect();
    let mut graph = Graph::new();
    for (file, from) in sources().filter(|(_, module)| !is_test(module)) {
        let tokens = source::without_tests(&source::tokens(&file.text));
        for used in source::paths(&tokens) {
            let Some(mut to) = target(&from, &used.segments) else { continue };
            while !modules.contains(&to) {
                to.pop();
            }
            // The folder that holds both, and the two entries in it.
            let shared = from.iter().zip(&to).take_while(|(from, to)| from == to).count();
            if from.len() > shared && to.len() > shared {
                let uses = graph.entry(from[..=shared].to_vec()).or_default();
                uses.entry(to[..=shared].to_vec()).or_insert_with(|| format!("{}:{}", file.name, used.line));
            }
        }
    }
    graph
}

/// The module of a source file of the library.
pub fn module(name: &str) -> Option<Module> {
    let (sources, inside) = in_crate(name)?;
    let inside = inside.strip_suffix(".rs").filter(|inside| *inside != "main")?;
    let mut module: Module = [sources].into_iter().chain(inside.split('/')).map(String::from).collect();
    module.pop_if(|last| *last == "mod" || inside == "lib");
    Some(module)
}

/// The modules that `text` declares for test builds alone.
fn test_modules(text: &str, module: &Module) -> Vec<Module> {
    let declared = |tokens: &[Token]| -> BTreeSet<String> {
        let named = tokens.windows(3).filter(|part| part[0].text == "mod" && part[2].text == ";");
        named.map(|part| part[1].text.clone()).collect()
    };
    let all = source::tokens(text);
    let built = declared(&source::without_tests(&all));
    let child = |name: &String| module.iter().cloned().chain([name.clone()]).collect();
    declared(&all).difference(&built).map(child).collect()
}

/// Where a path leads that a file of the module `from` names; none when it leads out of the crate or stays inside the module.
pub fn target(from: &Module, path: &[String]) -> Option<Module> {
    let ups = path.iter().take_while(|segment| *segment == "super").count();
    let start = match path[0].as_str() {
        "crate" => &from[..1],
        "super" => &from[..from.len().checked_sub(ups)?],
        _ => return None,
    };
    Some(start.iter().chain(&path[ups.max(1)..]).cloned().collect())
}

/// The shortest way over uses from a module back to itself.
fn shortest_circle(graph: &Graph, start: &Module) -> Option<Vec<Module>> {
    let mut ways = vec![vec![start.clone()]];
    let mut seen = BTreeSet::new();
    let mut at = 0;
    while at < ways.len() {
        let way = ways[at].clone();
        for next in graph.get(way.last()?).into_iter().flat_map(BTreeMap::keys) {
            if next == start {
                return Some(way);
            }
            if seen.insert(next) {
                ways.push(way.iter().cloned().chain([next.clone()]).collect());
            }
        }
        at += 1;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(files: &[(&str, &str)]) -> Vec<String> {
        let file = |(name, text): &(&str, &str)| File { name: format!("dataplane/src/{name}"), text: (*text).into() };
        check(&files.iter().map(file).collect::<Vec<_>>())
    }

    #[test]
    fn each_crate_has_its_own_modules() {
        let file = |name: &str, text: &str| File { name: format!("dataplane/crates/{name}"), text: text.into() };
        let circles = |other| check(&[file("x/src/a.rs", "use crate::b::B;"), file(other, "use crate::a::A;")]).len();
        assert_eq!((circles("x/src/b.rs"), circles("y/src/b.rs")), (1, 0));
    }

    #[test]
    fn circles_are_found_at_every_level() {
        let files = [
            ("lib.rs", "mod a; mod b;"),
            ("a/mod.rs", "mod x; mod y; mod z;"),
            ("a/x.rs", "use super::{y::Y, z};"),
            ("a/y/mod.rs", "mod deep;"),
            ("a/y/deep.rs", "\nfn f() { crate::a::x::g() }"),
            ("a/z.rs", "use crate::b::B;"),
            ("b.rs", "use crate::a::A;"),
        ];
        let top =
            "dataplane/src: circle of modules: a uses b (dataplane/src/a/z.rs:1), b uses a (dataplane/src/b.rs:1)";
        let inner = "dataplane/src/a: circle of modules: x uses y (dataplane/src/a/x.rs:1), y uses x (dataplane/src/a/y/deep.rs:2)";
        assert_eq!(texts(&files), [inner, top]);
    }

    #[test]
    fn parents_and_tests_make_no_circle() {
        let files = [
            ("lib.rs", "mod a;"),
            ("a/mod.rs", "mod x; mod y; #[cfg(test)] mod checks; pub use x::X; pub struct A;"),
            ("a/x.rs", "use super::{A, y::Y}; #[cfg(test)] mod tests { use crate::a::checks; }"),
            ("a/y.rs", "#[cfg(test)] use super::x;"),
            ("a/checks.rs", "use super::x; use super::y;"),
        ];
        assert_eq!(texts(&files), Vec::<String>::new());
    }
}
