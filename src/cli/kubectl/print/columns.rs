//! Aligns tab-separated cells like Go's tabwriter: a column spans the consecutive lines that have a tab after that cell.

use crate::output;

const TABLE_WIDTH_MIN: usize = 6;

/// Prints a table.
pub fn print(text: &str) {
    output::write(table(text, &mut Vec::new()));
}

/// Aligns a table. Columns are at least as wide as `widths`, which is updated for the next rows of a watch.
pub fn table(text: &str, widths: &mut Vec<usize>) -> String {
    align(text, &mut |column, widest| {
        widths.resize(widths.len().max(column + 1), TABLE_WIDTH_MIN);
        widths[column] = widths[column].max(widest + 3);
        widths[column]
    })
}

/// Aligns the output of `describe`.
pub fn description(text: &str) -> String {
    align(text, &mut |_, widest| widest + 2)
}

fn align(text: &str, width_of: &mut dyn FnMut(usize, usize) -> usize) -> String {
    let text = output::escape(text);
    let mut lines: Vec<Vec<String>> =
        text.split('\n').map(|line| line.split('\t').map(String::from).collect()).collect();
    for column in 0..lines.iter().map(Vec::len).max().unwrap_or(0) {
        for block in lines.split_mut(|cells| cells.len() <= column + 1) {
            let Some(widest) = block.iter().map(|cells| cells[column].chars().count()).max() else { continue };
            let width = width_of(column, widest);
            for cells in block {
                let padding = " ".repeat(width - cells[column].chars().count());
                cells[column] += &padding;
            }
        }
    }
    lines.iter().map(|cells| cells.concat()).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_from_the_cluster_cannot_control_the_terminal() {
        let text = "a\x1b[2J\tb\r\u{9b}1m\x07\n";
        for shown in [table(text, &mut Vec::new()), description(text)] {
            assert!(shown.starts_with("a^[[2J") && !shown.trim_end().contains(char::is_control), "{shown:?}");
        }
    }
}
