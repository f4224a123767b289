//! Statuses as upstream encodes them: most empty fields are left out.

use skiff_object::schema::is_empty;
use skiff_object::tree::{Name, Tree};

/// Removes null, zero and empty fields from `status`, except those in `always`.
pub fn sparse(status: Tree, always: &[&str]) -> Tree {
    let Tree::Object(fields) = status else { return status };
    let keep = |(name, value): &(Name, Tree)| always.contains(&name.as_str()) || !is_empty(value);
    Tree::Object(fields.into_iter().filter(keep).collect())
}
