//! Numbers that may be given as percentages (`metav1.IntOrString`), such as `maxSurge`.

use serde::{Deserialize, Serialize};

use super::tree::Tree;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum IntOrString {
    Int(i32),
    String(String),
}

impl Default for IntOrString {
    fn default() -> Self {
        Self::Int(0)
    }
}

impl IntOrString {
    pub fn from_tree(tree: &Tree) -> Option<Self> {
        match tree {
            Tree::String(text) => Some(Self::String(text.clone())),
            other => other.as_i64().and_then(|int| i32::try_from(int).ok()).map(Self::Int),
        }
    }

    /// The integer, or the percentage of `total`. `None` for a string that is not a percentage.
    pub fn scaled(&self, total: i32, round_up: bool) -> Option<i32> {
        match self {
            Self::Int(value) => Some(*value),
            Self::String(text) => {
                let percent: i64 = text.strip_suffix('%')?.parse().ok()?;
                let product = percent * i64::from(total);
                let value = if round_up { (product + 99).div_euclid(100) } else { product.div_euclid(100) };
                i32::try_from(value).ok()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_round_up_or_down_as_requested() {
        let quarter = IntOrString::String("25%".into());
        assert_eq!((quarter.scaled(10, true), quarter.scaled(10, false)), (Some(3), Some(2)));
        assert_eq!(IntOrString::Int(4).scaled(10, true), Some(4));
        assert_eq!(IntOrString::String("web".into()).scaled(10, true), None);
    }
}
