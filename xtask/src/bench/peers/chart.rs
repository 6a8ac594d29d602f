//! The chart of docs/benchmarks.md: two panels with a bar for each capture program.

use std::fmt::Write;

/// One program.
pub struct Row {
    pub name: String,
    pub is_ours: bool,
    /// For each panel: median, lowest and highest value.
    pub values: [[f64; 3]; 2],
}

/// The title of a panel, the line below it, and the decimals of its numbers.
pub type Panel = (&'static str, &'static str, usize);

const NAMES_WIDTH: usize = 150;
const PANEL_WIDTH: usize = 310;
/// The rest of a panel is for the number behind the bar.
const BAR_WIDTH_MAX: f64 = 240.0;
const TITLES_HEIGHT: usize = 58;
const ROW_HEIGHT: usize = 28;
const BAR_HEIGHT: usize = 18;
const MARGIN: usize = 12;

/// The chart as SVG. It has its own background, so it is readable on dark pages too.
pub fn svg(panels: [Panel; 2], rows: &[Row]) -> String {
    let (width, height) = (NAMES_WIDTH + panels.len() * PANEL_WIDTH, TITLES_HEIGHT + rows.len() * ROW_HEIGHT + MARGIN);
    let middle = |row: usize| TITLES_HEIGHT + row * ROW_HEIGHT + ROW_HEIGHT / 2;
    let mut out = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" viewBox=\"0 0 {width} {height}\" \
         font-family=\"sans-serif\" font-size=\"13\" fill=\"#1f2328\">\n<rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n"
    );
    for (at, row) in rows.iter().enumerate() {
        text(&mut out, NAMES_WIDTH - MARGIN, middle(at), " text-anchor=\"end\"", &row.name);
    }
    for (panel, (title, unit, decimals)) in panels.into_iter().enumerate() {
        let left = NAMES_WIDTH + panel * PANEL_WIDTH;
        text(&mut out, left, 20, " font-weight=\"bold\"", title);
        text(&mut out, left, 39, " fill=\"#59636e\"", unit);
        let largest = rows.iter().map(|row| row.values[panel][2]).fold(f64::MIN_POSITIVE, f64::max);
        for (at, row) in rows.iter().enumerate() {
            let lengths = row.values[panel].map(|value| (BAR_WIDTH_MAX * value / largest).round() as usize);
            bar(&mut out, left, middle(at), lengths, if row.is_ours { "#2f81f7" } else { "#b6bdc6" });
            text(&mut out, left + lengths[2] + 6, middle(at), "", &format!("{:.decimals$}", row.values[panel][0]));
        }
    }
    out + "</svg>\n"
}

fn text(out: &mut String, x: usize, middle: usize, style: &str, words: &str) {
    let _ = writeln!(out, "<text x=\"{x}\" y=\"{}\"{style}>{words}</text>", middle + 4);
}

/// A bar up to the median, and a line from the lowest to the highest trial.
fn bar(out: &mut String, left: usize, middle: usize, [median, lowest, highest]: [usize; 3], colour: &str) {
    let top = middle - BAR_HEIGHT / 2;
    let _ =
        writeln!(out, "<rect x=\"{left}\" y=\"{top}\" width=\"{median}\" height=\"{BAR_HEIGHT}\" fill=\"{colour}\"/>");
    let _ = writeln!(out, "<path d=\"M{} {middle}H{}\" stroke=\"#1f2328\"/>", left + lowest, left + highest);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_begin_at_zero_and_each_panel_has_its_scale() {
        let row = |name: &str, rate: f64, cost: f64| Row {
            name: name.into(),
            is_ours: false,
            values: [[rate; 3], [cost, cost / 2.0, cost]],
        };
        let chart = svg([("rate", "", 2), ("cost", "", 0)], &[row("a", 1.0, 500.0), row("b", 0.5, 2000.0)]);
        let widths: Vec<&str> = chart
            .lines()
            .filter(|line| line.starts_with("<rect x"))
            .filter_map(|line| line.split('"').nth(5))
            .collect();
        assert_eq!(widths, ["240", "120", "60", "240"]);
        assert!(chart.contains(">0.50<") && chart.contains(">2000<") && chart.contains("M580 100H700"), "{chart}");
    }
}
