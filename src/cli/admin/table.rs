//! Aligns the tables that skiff's own commands print.

pub fn table<T>(items: &[T], columns: &[(&str, fn(&T) -> String)]) -> String {
    let head = columns.iter().map(|(head, _)| (*head).to_owned()).collect();
    let row = |item: &T| columns.iter().map(|(_, show)| show(item)).collect::<Vec<String>>();
    let rows: Vec<Vec<String>> = std::iter::once(head).chain(items.iter().map(row)).collect();
    aligned(&rows)
}

/// A line for each row, with three spaces between the columns. All rows have the same number of cells.
pub fn aligned(rows: &[Vec<String>]) -> String {
    let columns = rows.first().map_or(0, Vec::len);
    let widest = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
    let widths: Vec<usize> = (0..columns).map(|column| widest(column) + 3).collect();

    let mut text = String::new();
    for row in rows {
        let cells: String = row.iter().zip(&widths).map(|(cell, &width)| format!("{cell:<width$}")).collect();
        text += cells.trim_end();
        text.push('\n');
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_column_is_as_wide_as_its_characters_and_not_its_bytes() {
        let rows = [["NAME", "ROLE"], ["küche", ""]].map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(aligned(&rows), "NAME    ROLE\nküche\n");
    }
}
