//! Aligned columns that fit the terminal. Long cells are wrapped after a comma or a space.

use std::io::IsTerminal;

/// Width without a terminal, for files and mails.
const USUAL_WIDTH: usize = 100;
const BETWEEN: &str = "  ";

/// Formats a table. Returns `None` without rows.
pub(crate) fn table(head: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Option<String> {
    fitted(screen(), head, rows)
}

/// Width of the terminal in columns.
pub(crate) fn screen() -> usize {
    let stdout = std::io::stdout();
    let terminal = stdout.is_terminal().then(terminal_size::terminal_size);
    let width = terminal.flatten().map(|(width, _)| usize::from(width.0));
    width.map_or(USUAL_WIDTH, |width| width.max(60))
}

fn fitted(screen: usize, head: &[&str], rows: impl Iterator<Item = Vec<String>>) -> Option<String> {
    let mut all = vec![head.iter().map(|h| (*h).to_owned()).collect::<Vec<_>>()];
    all.extend(rows);
    if all.len() == 1 {
        return None;
    }

    let widths = widths(screen, &all);
    let mut text = String::new();
    for row in &all {
        let cells = row.iter().zip(&widths);
        let cells: Vec<Vec<String>> = cells.map(|(cell, width)| broken(cell, *width)).collect();
        let height = cells.iter().map(Vec::len).max().unwrap_or(1);
        for line in 0..height {
            let parts = cells.iter().zip(&widths).map(|(cell, width)| {
                let part = cell.get(line).map_or("", String::as_str);
                format!("{part:<width$}")
            });
            text.push_str(parts.collect::<Vec<_>>().join(BETWEEN).trim_end());
            text.push('\n');
        }
    }
    Some(text)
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

    let between = BETWEEN.len() * widths.len().saturating_sub(1);
    loop {
        let excess = (widths.iter().sum::<usize>() + between).saturating_sub(screen);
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
