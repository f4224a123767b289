//! Kubernetes' protobuf encoding, driven by schemas: an envelope with the kind and the object.
//!
//! The bytes are those that upstream's generated code makes: fields in the order of their numbers,
//! Go values without a pointer written even when they are zero, maps sorted by key.

use super::super::pick;
use super::super::quantity::Quantity;
use super::super::schema::DecodeError;
use super::super::schema::Schema;
use super::super::tree::Tree;
use super::json::to_json;

mod layout;
mod read;
mod wire;
mod write;

use wire::Wire;

pub(crate) use layout::Layouts;
pub use wire::Writer;
pub use write::message;

/// The prefix of every encoded object.
pub const MAGIC: &[u8; 4] = b"k8s\0";
/// The number of the envelope's field that has the object.
pub const ENVELOPE_OBJECT: u32 = 2;

/// An object still in its envelope.
#[derive(Debug, PartialEq, Eq)]
pub struct Envelope<'a> {
    pub api_version: &'a str,
    pub kind: &'a str,
    raw: &'a [u8],
}

impl<'a> Envelope<'a> {
    pub fn open(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        let unread = |why: &str| Err(DecodeError::Syntax(why.into()));
        let rest = match bytes.strip_prefix(MAGIC) {
            _ if bytes.is_empty() => return unread("empty data"),
            None => {
                let why = "provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]";
                return unread(why);
            }
            Some([]) => return unread("empty body"),
            Some(rest) => rest,
        };
        let mut envelope = Self { api_version: "", kind: "", raw: &[] };
        for field in Wire::new(rest).fields() {
            match field? {
                (1, value) => {
                    for field in Wire::new(value.bytes()?).fields() {
                        match field? {
                            (1, value) => envelope.api_version = value.text()?,
                            (2, value) => envelope.kind = value.text()?,
                            _ => (),
                        }
                    }
                }
                (ENVELOPE_OBJECT, value) => envelope.raw = value.bytes()?,
                _ => (),
            }
        }
        Ok(envelope)
    }

    /// The object, with `apiVersion` and `kind` as the envelope has them.
    pub fn decode(&self, schema: Schema<'_>) -> Result<Tree, DecodeError> {
        let mut tree = read::message(self.raw, schema)?;
        for (name, value) in [("apiVersion", self.api_version), ("kind", self.kind)] {
            if let (Some(map), false) = (tree.as_object_mut(), value.is_empty()) {
                map.insert(name.into(), value.into());
            }
        }
        Ok(tree)
    }
}

/// Writes an object in its envelope. Its kind is what `apiVersion` and `kind` in it say.
pub fn encode(tree: &Tree, schema: Schema<'_>) -> Vec<u8> {
    transcode(&to_json(tree, None), schema)
}

/// As [`encode`], from the canonical JSON of an object.
pub fn transcode(json: &[u8], schema: Schema<'_>) -> Vec<u8> {
    let text = |name: &str| pick::text(json, name).unwrap_or_default();
    let mut out = Writer(Vec::with_capacity(json.len()));
    out.begin_envelope(text("apiVersion"), text("kind"));
    out.message(ENVELOPE_OBJECT, |object| message(object, json, schema));
    out.end_envelope();
    out.0
}

impl Writer {
    /// Writes what stands before the field [`ENVELOPE_OBJECT`].
    pub fn begin_envelope(&mut self, api_version: &str, kind: &str) {
        self.0.extend(MAGIC);
        self.message(1, |meta| {
            meta.bytes(1, api_version.as_bytes());
            meta.bytes(2, kind.as_bytes());
        });
    }

    pub fn end_envelope(&mut self) {
        self.bytes(3, b"");
        self.bytes(4, b"");
    }
}

/// Writes one event of a watch, whose object is already encoded; no envelope goes around it.
pub fn watch_event(kind: &str, object: &[u8]) -> Vec<u8> {
    let mut out = Writer::default();
    out.bytes(1, kind.as_bytes());
    out.message(2, |raw| raw.bytes(1, object));
    out.0
}

/// The canonical form of a quantity, as Go prints it.
fn canonical_quantity(text: &str) -> String {
    Quantity::normalize(text).unwrap_or_else(|_| "0".into())
}
