//! Lists of names in messages.

use std::fmt::Display;

/// Joins the first `max` names, and counts the others: `a, b and 3 more`.
pub fn shortened(names: impl IntoIterator<Item = impl Display>, max: usize) -> String {
    let mut names = names.into_iter();
    let shown = Vec::from_iter(names.by_ref().take(max).map(|name| name.to_string())).join(", ");
    match names.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_beyond_the_limit_are_counted() {
        assert_eq!(shortened(["a", "b"], 2), "a, b");
        assert_eq!(shortened(["a", "b", "c"], 2), "a, b and 1 more");
    }
}
