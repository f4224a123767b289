//! Makes quantities of the same amount, such as `1Ki` and `1024`, compare as equal.

use super::types::{Schema, Shape};
use crate::quantity::Quantity;
use crate::tree::Tree;

/// Gives each quantity of `tree` the text that it has at the same place in `model`, if the amounts are equal. Returns
/// whether `tree` has changed.
pub fn respell_quantities(tree: &mut Tree, model: &Tree, schema: Schema<'_>) -> bool {
    if matches!(schema.shape(), Shape::Quantity) {
        let is_respelled = *tree != *model && amount(tree).is_some_and(|own| Some(own) == amount(model));
        if is_respelled {
            *tree = model.clone();
        }
        return is_respelled;
    }

    let mut has_changed = false;
    match (tree, model) {
        (Tree::Object(map), Tree::Object(models)) => {
            for (name, value) in map.iter_mut() {
                if let (Some(model), Some(child)) = (models.get(name.as_str()), schema.child(name.as_str())) {
                    has_changed |= respell_quantities(value, model, child);
                }
            }
        }
        (Tree::Array(list), Tree::Array(models)) => {
            let Some(items) = schema.items() else { return false };
            for (item, model) in list.iter_mut().zip(models.iter()) {
                has_changed |= respell_quantities(item, model, items);
            }
        }
        _ => (),
    }
    has_changed
}

fn amount(value: &Tree) -> Option<Quantity> {
    Quantity::parse(value.as_str()?).ok()
}
