//! `cargo xtask docs [NAME] [--check]`: writes the reference pages. `sluice` prints them itself, so they match the program.

use std::path::PathBuf;
use std::sync::LazyLock;

use crate::shell;

#[derive(clap::Args)]
pub struct Args {
    /// Only the pages with this in their name (`cli`, `config`, `metrics`).
    name: Option<String>,
    /// Change nothing, and fail if a page is out of date.
    #[arg(long)]
    check: bool,
}

pub fn run(args: Args) -> Result<(), String> {
    let wanted = |page: &str| args.name.as_deref().is_none_or(|name| page.contains(name));
    let pages: Vec<(PathBuf, String)> =
        pages()?.into_iter().filter(|(path, _)| wanted(&path.to_string_lossy())).collect();
    if pages.is_empty() {
        return Err(format!("no page has a name that contains \"{}\"", args.name.unwrap_or_default()));
    }
    if args.check {
        let stale = compare(&pages);
        stale.iter().for_each(|finding| eprintln!("{finding}"));
        return if stale.is_empty() { Ok(()) } else { Err(format!("{} pages are out of date", stale.len())) };
    }
    for (path, text) in &pages {
        shell::write(&shell::root().join(path), text)?;
        println!("docs: {}", path.display());
    }
    Ok(())
}

/// Fails if a page is out of date.
pub fn check() -> Result<(), String> {
    run(Args { name: None, check: true })
}

fn compare(pages: &[(PathBuf, String)]) -> Vec<String> {
    let current =
        |path: &PathBuf, text: &String| std::fs::read_to_string(shell::root().join(path)).is_ok_and(|old| old == *text);
    let stale = pages.iter().filter(|(path, text)| !current(path, text));
    stale.map(|(path, _)| format!("{}: is out of date: run \"cargo xtask docs\"", path.display())).collect()
}

/// All pages, as (path, text).
fn pages() -> Result<Vec<(PathBuf, String)>, String> {
    let binary = binary()?;
    let reference = |arg: &str| shell::output(shell::command(&binary).args(["__reference", arg]));
    let page = |name: &str| {
        let ending = if name.contains('.') { "" } else { ".md" };
        Ok((PathBuf::from(format!("docs/reference/{name}{ending}")), reference(name)?))
    };
    let alerts =
        shell::read(&shell::root().join(ALERTS)).map(|rules| ("docs/reference/alerts.md".into(), alerts_page(&rules)));
    reference("--list")?.lines().map(page).chain([alerts]).collect()
}

const ALERTS: &str = "deploy/prometheus/sluice-alerts.yml";

/// One row for each alert rule.
fn alerts_page(rules: &str) -> String {
    let mut page = format!(
        "# Alerts\n\n`cargo xtask docs` writes this page from `{ALERTS}`. *Critical* wakes an operator: data is being\n\
         lost, or clients get no data. *Warning* can wait until the morning.\n\n| alert | level | when | what to do |\n| --- | --- | --- | --- |\n"
    );
    for rule in rules.split("- alert: ").skip(1) {
        let value = |key: &str| rule.lines().find_map(|line| line.trim().strip_prefix(key)).unwrap_or_default();
        let (name, level) =
            (rule.lines().next().unwrap_or_default(), value("labels: {severity: ").trim_end_matches('}'));
        // A template such as {{ $labels.feed }} becomes FEED.
        let summary = value("summary: ").trim_matches('"').replace(" on {{ $labels.instance }}", "");
        let word = |part: &str| match part.split_once("}}") {
            Some((template, rest)) => {
                let label = template.trim().strip_prefix("$labels.").and_then(|label| label.split(' ').next());
                format!("{}{rest}", label.unwrap_or("n").to_uppercase())
            }
            None => part.to_string(),
        };
        let summary: String = summary.split("{{").map(word).collect();
        let time =
            Some(value("for: ")).filter(|time| !time.is_empty()).map_or(String::new(), |time| format!(", for {time}"));
        let runbook = value("runbook: /usr/share/doc/sluice/docs/");
        let section = runbook.rsplit('#').next().unwrap_or_default().replace('-', " ");
        page += &format!("| `{name}` | {level} | {summary}{time} | [{section}](../{runbook}) |\n");
    }
    page
}

/// Builds `sluice` with all features, as for the integration tests, and returns its path. So the pages have every option, and
/// `cargo xtask test` builds it once.
pub fn binary() -> Result<PathBuf, String> {
    // Once, because cargo would wait for the lock of each other build.
    static BUILT: LazyLock<Result<PathBuf, String>> = LazyLock::new(|| {
        let mut cargo = shell::cargo_test(&["--quiet", "-p", "sluice", "--test", "it", "--no-run"]);
        shell::built(&mut cargo)
    });
    BUILT.clone()
}
