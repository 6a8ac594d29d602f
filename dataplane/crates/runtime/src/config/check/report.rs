//! The rules of `[report]` and of the log.

use super::Findings;
use crate::config::root::Config;

pub(super) fn check_report(config: &Config, findings: &mut Findings) {
    findings.limits("report", "report", &[("keep", config.report.keep.into())]);
    if let Some(wrong) = config.control.log.split(',').find(|part| !is_directive(part.trim())) {
        findings.add(
            "control: log",
            format!("\"{wrong}\" is neither a level nor MODULE=LEVEL: give off, error, warn, info, debug or trace, and add modules after a comma (\"info,sluice::ring=debug\")"),
        );
    }
}

/// Whether this is a level, or a module with a level.
fn is_directive(text: &str) -> bool {
    let level = |text: &str| matches!(text, "off" | "error" | "warn" | "info" | "debug" | "trace");
    level(text) || text.split_once('=').is_some_and(|(module, of)| is_module(module) && level(of))
}

/// Whether this is a path of modules. Anything else matches no log line.
fn is_module(text: &str) -> bool {
    let first = |c: char| c.is_ascii_alphabetic() || c == '_';
    let rest = |c: char| c.is_ascii_alphanumeric() || "_-".contains(c);
    text.split("::").all(|name| name.starts_with(first) && name.chars().all(rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_of_report_and_log_name_their_keys() {
        let keys = |text: &str| {
            let config: Config = toml::from_str(text).expect("parses");
            let mut findings = Findings::default();
            check_report(&config, &mut findings);
            findings.found.into_iter().map(|finding| finding.key).collect::<Vec<_>>()
        };
        assert_eq!(keys("[report]\nkeep = 1\n[control]\nlog = \"warn,sluice::ring=debug\""), Vec::<String>::new());
        assert_eq!(keys("[report]\nkeep = 0\n[control]\nlog = \"loud\""), ["report: keep", "control: log"]);
        for wrong in
            ["info,=debug", ":=debug", "::=debug", "sluice::=debug", "sluice:ring=debug", "-=debug", "0a=debug"]
        {
            assert_eq!(keys(&format!("[control]\nlog = \"{wrong}\"")), ["control: log"], "{wrong}");
        }
        assert!(toml::from_str::<Config>("[report]\nday_begins = \"25:00\"").is_err());
        assert!(toml::from_str::<Config>("[control]\nlog_format = \"xml\"").is_err());
    }
}
