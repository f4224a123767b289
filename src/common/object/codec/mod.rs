//! Encodings: JSON, YAML, protobuf.

mod cursor;
pub mod indent;
pub mod json;
pub mod protobuf;
pub mod reader;
pub mod yaml;

pub(crate) use cursor::Cursor;
pub use json::encode;
