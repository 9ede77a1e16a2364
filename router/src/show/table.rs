//! Aligned columns that fit the terminal. Long cells are wrapped after a comma or a space.

use std::io::IsTerminal;

/// Width without a terminal, for files and mails.
const USUAL_WIDTH: usize = 100;
const STATE: &str = "STATE";
const BETWEEN: &str = "  ";

/// Formats a table. Returns `None` without rows.
pub(crate) fn table(head: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Option<String> {
    match std::io::stdout().is_terminal() {
        true => for_terminal(screen(), head, rows),
        false => fitted(USUAL_WIDTH, head, rows),
    }
}

/// Width of the terminal in columns.
pub(crate) fn screen() -> usize {
    let size = terminal_size::terminal_size_of(std::io::stdout());
    size.map_or(USUAL_WIDTH, |(width, _)| usize::from(width.0))
}

fn with_head(head: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Option<Vec<Vec<String>>> {
    let mut all = vec![head.iter().map(|h| (*h).to_owned()).collect::<Vec<_>>()];
    all.extend(rows);
    (all.len() > 1).then_some(all)
}

/// Keeps all columns, because programs read them.
fn fitted(screen: usize, head: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Option<String> {
    let all = with_head(head, rows)?;
    let widths = widths(screen, &all);
    Some(all.iter().map(|row| row_text(row, &widths, None)).collect())
}

/// Moves columns below their rows until the others fit: first the empty ones, then from the right.
fn for_terminal(
    screen: usize,
    head: &[&str],
    rows: impl Iterator<Item = Vec<String>>,
) -> Option<String> {
    let mut all = with_head(head, rows)?;
    let mut below = vec![Vec::new(); all.len()];
    let is_empty = |cell: &str| matches!(cell, "" | "-");

    while total(&widths(screen, &all)) > screen {
        let mut columns = (1..all[0].len()).rev();
        let empty = columns
            .clone()
            .find(|&at| all[1..].iter().all(|row| is_empty(&row[at])));
        let Some(moved) = empty.or_else(|| columns.find(|&at| all[0][at] != STATE)) else {
            break;
        };

        let label = all[0].remove(moved).to_lowercase();
        let label = if label.is_empty() { "note" } else { &label };
        for (row, lines) in all.iter_mut().zip(&mut below).skip(1) {
            let cell = row.remove(moved);
            if !is_empty(&cell) {
                let text = format!("{label}: {cell}");
                lines.splice(..0, broken(&text, screen.saturating_sub(BETWEEN.len())));
            }
        }
    }

    let widths = widths(screen, &all);
    let state = all[0].iter().position(|label| label == STATE);
    let mut text = String::new();
    for (row, lines) in all.iter().zip(below) {
        text += &row_text(row, &widths, state);
        text.extend(
            lines
                .iter()
                .map(|line| format!("{BETWEEN}{}\n", line.trim_end())),
        );
    }
    Some(text)
}

/// `state` is the column that gets colours.
fn row_text(row: &[String], widths: &[usize], state: Option<usize>) -> String {
    let cells = row.iter().zip(widths);
    let cells: Vec<Vec<String>> = cells.map(|(cell, width)| broken(cell, *width)).collect();
    let height = cells.iter().map(Vec::len).max().unwrap_or(1);

    let mut text = String::new();
    for line in 0..height {
        let parts = cells.iter().enumerate().map(|(column, cell)| {
            let part = cell.get(line).map_or("", |part| part.trim_end());
            let padding = " ".repeat(widths[column].saturating_sub(length(part)));
            match state == Some(column) {
                true => super::colour::state(part) + &padding,
                false => part.to_owned() + &padding,
            }
        });
        text.push_str(parts.collect::<Vec<_>>().join(BETWEEN).trim_end());
        text.push('\n');
    }
    text
}

fn total(widths: &[usize]) -> usize {
    widths.iter().sum::<usize>() + BETWEEN.len() * widths.len().saturating_sub(1)
}

/// Widths of the columns: those of their widest cells. If the table is too wide, the cells with
/// most room for wrapping are wrapped.
fn widths(screen: usize, rows: &[Vec<String>]) -> Vec<usize> {
    let mut widths = column_maxima(rows, length);
    let min = column_maxima(rows, |cell| {
        parts(cell)
            .map(|part| length(part.trim_end()))
            .max()
            .unwrap_or(0)
    });

    loop {
        let excess = total(&widths).saturating_sub(screen);
        let slack = widths.iter().zip(&min).map(|(width, min)| width - min);
        match slack.enumerate().max_by_key(|(_, slack)| *slack) {
            Some((column, slack)) if excess > 0 && slack > 0 => widths[column] -= excess.min(slack),
            _ => return widths,
        }
    }
}

fn column_maxima(rows: &[Vec<String>], measure: fn(&str) -> usize) -> Vec<usize> {
    let columns = rows.first().map_or(0, Vec::len);
    (0..columns)
        .map(|i| rows.iter().map(|row| measure(&row[i])).max().unwrap_or(0))
        .collect()
}

fn length(text: &str) -> usize {
    text.chars().count()
}

fn parts(cell: &str) -> impl Iterator<Item = &str> {
    cell.split_inclusive([',', ' '])
}

fn broken(cell: &str, width: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for part in parts(cell) {
        let last = lines.last_mut().expect("the list starts with one line");
        if length(last) + length(part.trim_end()) <= width || last.is_empty() {
            last.push_str(part)
        } else {
            lines.push(part.to_owned())
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(screen: usize, rows: &[[&str; 3]]) -> String {
        let rows = rows.iter().map(|row| row.map(str::to_owned).to_vec());
        fitted(screen, &["A", "B", "C"], rows).unwrap()
    }

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        assert_eq!(
            shown(100, &[["a", "long value", "x"], ["longer", "b", "-"]]),
            "A       B           C\na       long value  x\nlonger  b           -\n"
        );
        assert_eq!(fitted(100, &["A"], std::iter::empty()), None);
    }

    #[test]
    fn terminal_gets_columns_that_do_not_fit_below_their_row() {
        let row = ["web", "-", "fd00:1234:5678::/48", "odd"]
            .map(str::to_owned)
            .to_vec();
        let text = for_terminal(28, &["NAME", "PORTS", "IPV6", STATE], [row].into_iter());
        assert_eq!(
            text.unwrap(),
            "NAME  STATE\nweb   odd\n  ipv6: fd00:1234:5678::/48\n"
        );
    }

    #[test]
    fn long_cells_are_wrapped() {
        assert_eq!(
            shown(
                24,
                &[
                    ["one", "tier=front,ring=2,zone=a", "x"],
                    ["two", "-", "y z"]
                ]
            ),
            "A    B               C\n\
             one  tier=front,     x\n     \
                  ring=2,zone=a\n\
             two  -               y z\n"
        );
        // Words are never split, so that they can be copied.
        let wide = shown(10, &[["one", "fd00:1234:5678::/48", "x"]]);
        assert!(wide.contains("fd00:1234:5678::/48"), "{wide}");
    }
}
