//! The order in which the fields of a struct are written, and what stands for those that JSON leaves out.

use std::sync::OnceLock;

use super::wire::Writer;
use super::write;
use crate::schema::{Empty, Field, Schema};

/// The parts of a message, in the order of their numbers.
pub type Layout = Box<[Part]>;

#[derive(Debug)]
pub enum Part {
    Field {
        /// The field's place in the schema.
        index: usize,
        /// Its encoding if it is missing or `null`.
        absent: Box<[u8]>,
    },
    /// A message whose fields JSON shows as those of the enclosing one.
    Embedded { number: u32, layout: Layout },
}

/// The layout of each struct of a set of types, worked out when it is first written.
#[derive(Debug, Default)]
pub struct Layouts(OnceLock<Box<[OnceLock<Layout>]>>);

/// The layout of the struct `schema`, which has these fields.
pub fn of<'t>(schema: Schema<'t>, fields: &[Field]) -> &'t Layout {
    let layouts = schema.types.layouts.0.get_or_init(|| schema.types.nodes.iter().map(|_| OnceLock::new()).collect());
    layouts[schema.id.0 as usize].get_or_init(|| {
        let mut order: Vec<(usize, &Field)> = fields.iter().enumerate().filter(|(_, field)| field.number > 0).collect();
        order.sort_by_key(|(_, field)| path(field));
        level(schema, &order, 0)
    })
}

/// The field numbers on the path to a field.
fn path(field: &Field) -> [u32; 3] {
    match field.inside {
        [0, _] => [field.number, 0, 0],
        [outer, 0] => [outer.into(), field.number, 0],
        [outer, inner] => [outer.into(), inner.into(), field.number],
    }
}

/// Lays out fields that share their enclosing messages up to `depth`.
fn level(schema: Schema<'_>, fields: &[(usize, &Field)], depth: usize) -> Layout {
    let groups = fields.chunk_by(|(_, one), (_, other)| path(one)[depth] == path(other)[depth]);
    groups.map(|group| part(schema, group, depth)).collect()
}

fn part(schema: Schema<'_>, group: &[(usize, &Field)], depth: usize) -> Part {
    let (index, field) = group[0];
    if field.inside.get(depth).is_some_and(|number| *number != 0) {
        return Part::Embedded { number: path(field)[depth], layout: level(schema, group, depth + 1) };
    }

    let mut absent = Writer::default();
    let is_pointer = matches!(field.empty, Empty::Keep | Empty::Null);
    if !is_pointer {
        write::zero_value(&mut absent, field.number, schema.to(field.node));
    }
    Part::Field { index, absent: absent.0.into() }
}
