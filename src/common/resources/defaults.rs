//! Small helpers for defaults.

use skiff_object::tree::{Tree, TreePath};

/// Sets a string if it is missing or empty.
pub(crate) fn set_if_empty(tree: &mut Tree, path: &str, value: impl Into<Tree>) {
    if tree.text(path).is_empty() {
        tree.set(path, value);
    }
}

/// Applies a change to each element of the list at `path`.
pub fn each(tree: &mut Tree, path: &str, change: impl FnMut(&mut Tree)) {
    if let Some(Tree::Array(items)) = tree.at_mut(path) {
        items.iter_mut().for_each(change);
    }
}
