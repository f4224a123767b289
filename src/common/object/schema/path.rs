//! The current path of a traversal, kept on the stack and formatted only for errors.

use super::types::{Field, NodeId, Shape, Types};
use crate::field::path_key;

#[derive(Clone, Copy)]
pub enum Step<'p> {
    /// A declared field of a struct.
    Field {
        owner: NodeId,
        field: &'p Field,
    },
    /// A key of a map.
    Key(&'p str),
    Index(usize),
}

/// A chain of steps, innermost first.
#[derive(Clone, Copy)]
pub struct Path<'p> {
    parent: Option<&'p Path<'p>>,
    step: Option<Step<'p>>,
}

impl<'p> Path<'p> {
    pub const ROOT: Self = Self { parent: None, step: None };

    pub fn then(&'p self, step: Step<'p>) -> Self {
        Self { parent: Some(self), step: Some(step) }
    }

    pub fn field(&'p self, owner: NodeId, field: &'p Field) -> Self {
        self.then(Step::Field { owner, field })
    }

    /// All steps: `spec.containers[0].image`.
    pub fn full(&self) -> String {
        let mut out = self.parent.map(Path::full).unwrap_or_default();
        let name = match self.step {
            Some(Step::Field { field, .. }) => &*field.name,
            Some(Step::Key(name)) => name,
            Some(Step::Index(index)) => return out + &format!("[{index}]"),
            None => return out,
        };
        if !out.is_empty() {
            out.push('.');
        }
        out.push_str(&path_key(name));
        out
    }

    /// The error context of Go's decoder: the innermost struct, and the names of declared fields and embedded structs.
    pub fn fields(&self, types: &Types) -> Option<(NodeId, String)> {
        self.place(types).map(|(owner, fields, _)| (owner, fields))
    }

    /// Also returns whether the struct is fixed for deeper paths: a schema in a union has its own decoder, whose errors
    /// are attributed to the enclosing struct.
    fn place(&self, types: &Types) -> Option<(NodeId, String, bool)> {
        let above = self.parent.and_then(|parent| parent.place(types));
        let Some(Step::Field { owner, field }) = self.step else { return above };
        let (owner, above, is_fixed) = match above {
            Some((outer, path, true)) => (outer, path, true),
            Some((_, path, false)) => (owner, path, false),
            None => (owner, String::new(), false),
        };
        let steps = [&*above, &*field.embedded_in, &*field.name];
        let steps: Vec<&str> = steps.into_iter().filter(|step| !step.is_empty()).collect();
        let has_own_decoder = matches!(types.node(field.node).shape, Shape::SchemaOr { .. });
        Some((owner, steps.join("."), is_fixed || has_own_decoder))
    }
}
