//! The metrics that the program lists in its reference page.

use super::command::{sluice, text};

pub struct ListedMetric {
    /// With `_total`, if it is a counter.
    pub scraped_name: String,
    pub name: String,
    /// `counter` or `gauge`.
    pub kind: String,
    pub labels: Vec<String>,
}

pub fn listed_metrics() -> Vec<ListedMetric> {
    let page = text(&sluice(&["__reference", "metrics"]).stdout).replace('`', "");
    let metrics = Vec::from_iter(page.lines().filter(|line| line.starts_with("| sluice_")).map(of_row));
    assert!(!metrics.is_empty(), "{page}");
    metrics
}

fn of_row(row: &str) -> ListedMetric {
    let cells = Vec::from_iter(row.split('|').map(str::trim));
    let (scraped_name, kind) = (cells[1], cells[2]);
    let name = if kind == "counter" { scraped_name.strip_suffix("_total").expect(row) } else { scraped_name };
    let labels = cells[3].split_terminator(", ").map(String::from).collect();
    ListedMetric { scraped_name: scraped_name.into(), name: name.into(), kind: kind.into(), labels }
}
