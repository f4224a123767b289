//! Schemas as data, and the operations that traverse them.

pub mod custom;
mod decode;
pub(crate) mod elements;
mod fill;
mod path;
mod quantities;
pub mod table;
pub mod types;

pub(crate) use decode::zero;
pub use decode::{DecodeError, Decoded, decode, decode_untyped, is_empty};
pub(crate) use fill::zeroes;
pub use fill::{fill, fill_zeroes};
pub use quantities::respell_quantities;
pub use table::builtin;
pub use types::{
    AnyKind, Empty, Field, Limits, ListKind, Name, Node, NodeId, PatchStrategy, Schema, SchemaOr, Shape, Types, Unknown,
};
