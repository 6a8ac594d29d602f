//! A table that fits the width of a terminal. It leaves out its least important columns first, then it cuts long names.

use unicode_width::{UnicodeWidthChar, UnicodeWidthStr};

use super::line::{StyledLine, Tone};
use crate::appliance::output::clean;

/// The space between two columns.
const GAP: usize = 2;

pub(super) struct Column {
    title: String,
    /// The column with the highest rank is left out first. Rank 0 always stays.
    rank: u8,
    /// The width down to which a text is cut before a column is left out. `None` for numbers, which are never cut.
    text_min: Option<usize>,
}

impl Column {
    pub fn text(title: &str, rank: u8, min: usize) -> Column {
        Column { title: title.into(), rank, text_min: Some(min) }
    }

    pub fn number(title: &str, rank: u8) -> Column {
        Column { title: title.into(), rank, text_min: None }
    }
}

/// The heading and the rows. A column whose cells are all empty is left out.
pub(super) fn table(columns: &[Column], rows: &[StyledLine], width: usize) -> Vec<StyledLine> {
    let widest = |at: usize| rows.iter().map(|row| clean(&row[at].0).width()).max().unwrap_or(0);
    let filled = (0..columns.len()).map(|at| (at, widest(at))).filter(|(_, widest)| *widest > 0);
    let mut shown: Vec<(usize, usize)> = filled.map(|(at, own)| (at, own.max(columns[at].title.width()))).collect();
    let least = |&(at, own): &(usize, usize)| columns[at].text_min.map_or(own, |min| min.min(own));
    while shown.iter().map(|column| least(column) + GAP).sum::<usize>() > width + GAP {
        let optional = (0..shown.len()).filter(|&place| columns[shown[place].0].rank > 0);
        let Some(place) = optional.max_by_key(|&place| columns[shown[place].0].rank) else { break };
        shown.remove(place);
    }
    while shown.iter().map(|(_, own)| own + GAP).sum::<usize>() > width + GAP {
        let texts = shown.iter_mut().filter(|(at, own)| columns[*at].text_min.is_some() && *own > 1);
        let Some((_, own)) = texts.max_by_key(|column| (column.1 > least(column), column.1)) else { break };
        *own -= 1;
    }
    let line = |row: &StyledLine| -> StyledLine {
        let cell = |(place, &(at, own)): (usize, &(usize, usize))| {
            let gap = " ".repeat(if place == 0 { 0 } else { GAP });
            (gap + &fit(&row[at].0, own, columns[at].text_min.is_none()), row[at].1)
        };
        shown.iter().enumerate().map(cell).collect()
    };
    let heading: StyledLine = columns.iter().map(|column| (column.title.clone(), Tone::Head)).collect();
    std::iter::once(&heading).chain(rows).map(line).collect()
}

/// `text` in exactly `columns` columns. A long text loses its beginning, because the names of streams differ at their end.
pub(super) fn fit(text: &str, columns: usize, right: bool) -> String {
    let mut text = clean(text);
    if text.width() > columns {
        let mut used = 1;
        let fits = |c: &char| {
            used += c.width().unwrap_or(0);
            used <= columns
        };
        let end: Vec<char> = text.chars().rev().take_while(fits).collect();
        text = std::iter::once('…').take(columns).chain(end.into_iter().rev()).collect();
    }
    let blanks = " ".repeat(columns.saturating_sub(text.width()));
    if right { blanks + &text } else { text + &blanks }
}

/// Breaks a text into lines of at most `columns`: at spaces, and inside a word that is longer than a line.
pub(super) fn wrap(text: &str, columns: usize) -> Vec<String> {
    let (mut lines, mut line) = (Vec::new(), String::new());
    for word in clean(text).split(' ') {
        if !line.is_empty() && line.width() + 1 + word.width() > columns {
            lines.push(std::mem::take(&mut line));
        }
        for c in (!line.is_empty()).then_some(' ').into_iter().chain(word.chars()) {
            if line.width() + c.width().unwrap_or(0) > columns {
                lines.push(std::mem::take(&mut line));
            }
            line.push(c);
        }
    }
    lines.push(line);
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_fit_their_columns() {
        assert_eq!([fit("abc", 5, true), fit("abcdef", 4, false), fit("日本語", 4, false)], ["  abc", "…def", "…語 "]);
        assert_eq!(wrap("ab cd efghijk l", 5), ["ab cd", "efghi", "jk l"]);
        assert_eq!(clean("a\u{1b}[2J\u{202e}b\n"), "a·[2J·b·");
    }
}
