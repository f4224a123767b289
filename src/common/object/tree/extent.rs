//! The size and depth of a tree, for limits on operations that copy trees.

use super::Tree;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// Roughly the length of the JSON.
    pub bytes: usize,
    /// Levels of maps and lists; 0 for a scalar.
    pub depth: usize,
}

impl Tree {
    /// Visits the whole tree.
    pub fn extent(&self) -> Extent {
        let container = Extent { bytes: 2, depth: 1 };
        match self {
            Self::Null | Self::Bool(_) | Self::Number(_) => Extent { bytes: 4, depth: 0 },
            Self::String(text) => Extent { bytes: text.len() + 2, depth: 0 },
            Self::Array(items) => items.iter().fold(container, |sum, item| sum.with(item, 1)),
            Self::Object(map) => map.iter().fold(container, |sum, (name, value)| sum.with(value, name.len() + 4)),
        }
    }
}

impl Extent {
    fn with(self, child: &Tree, overhead_bytes: usize) -> Self {
        let child = child.extent();
        Self { bytes: self.bytes + child.bytes + overhead_bytes, depth: self.depth.max(child.depth + 1) }
    }
}
