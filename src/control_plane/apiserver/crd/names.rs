//! CRD naming: accepts the requested names that no other CRD in the group uses.

use std::collections::BTreeSet;

use crate::pipeline::metadata::copy_path;
use skiff_object::tree::{Tree, TreePath, json};

/// The accepted names of a CRD, and any conflict.
pub struct AcceptedNames {
    pub names: Tree,
    /// Reason and message of the last conflict.
    pub conflict: Option<(&'static str, String)>,
}

/// The names in use in a group.
#[derive(Default)]
pub struct UsedNames {
    resources: BTreeSet<String>,
    kinds: BTreeSet<String>,
}

impl UsedNames {
    /// Collects the accepted names of one group's CRDs.
    pub fn of<'t>(definitions: impl Iterator<Item = &'t Tree>) -> Self {
        let mut used = Self::default();
        for names in definitions.filter_map(|definition| definition.at("status.acceptedNames")) {
            used.resources.extend(["plural", "singular"].map(|name| names.text(name).to_owned()));
            used.resources.extend(names.items("shortNames").iter().filter_map(Tree::as_str).map(str::to_owned));
            used.kinds.extend(["kind", "listKind"].map(|name| names.text(name).to_owned()));
        }
        used
    }
}

/// Accepts the free names for `definition`. It keeps those accepted earlier.
pub fn accept(definition: &Tree, used: &UsedNames) -> AcceptedNames {
    let empty = json!({});
    let wanted = definition.at("spec.names").unwrap_or(&empty);
    let had = definition.at("status.acceptedNames").unwrap_or(&empty);
    let mut names = had.clone();
    let mut conflict = None;
    let mut take = |field: &str, reason: &'static str, used: &BTreeSet<String>, names: &mut Tree| {
        let name = wanted.text(field);
        if name != had.text(field) && used.contains(name) {
            conflict = Some((reason, in_use(name)));
        } else if !name.is_empty() {
            names.set(field, name);
        } else {
            names.unset(field);
        }
    };
    take("plural", "PluralConflict", &used.resources, &mut names);
    take("singular", "SingularConflict", &used.resources, &mut names);
    take("kind", "KindConflict", &used.kinds, &mut names);
    take("listKind", "ListKindConflict", &used.kinds, &mut names);
    let taken: Vec<String> = wanted
        .items("shortNames")
        .iter()
        .filter(|name| !had.items("shortNames").contains(name))
        .filter_map(Tree::as_str)
        .filter(|name| used.resources.contains(*name))
        .map(in_use)
        .collect();
    match taken.as_slice() {
        [] => copy_path(&mut names, wanted, "shortNames"),
        // A kind conflict takes precedence, because it is found later.
        [one] => conflict = conflict.or(Some(("ShortNamesConflict", one.clone()))),
        many => conflict = conflict.or(Some(("ShortNamesConflict", format!("[{}]", many.join(", "))))),
    }
    copy_path(&mut names, wanted, "categories");
    AcceptedNames { names, conflict }
}

fn in_use(name: &str) -> String {
    format!("{name:?} is already in use")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conflicting_names_are_not_accepted() {
        let first = json!({"status": {"acceptedNames": {"plural": "widgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"}}});
        let second = json!({"spec": {"names": {"plural": "gadgets", "singular": "widget", "kind": "Widget", "listKind": "WidgetList"}}});
        let accepted = accept(&second, &UsedNames::of([&first].into_iter()));
        assert_eq!(accepted.names, json!({"plural": "gadgets"}));
        assert_eq!(accepted.conflict, Some(("ListKindConflict", "\"WidgetList\" is already in use".into())));
    }
}
