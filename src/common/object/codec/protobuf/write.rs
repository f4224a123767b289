//! JSON to protobuf messages, in one pass and without a tree.

use std::ops::Range;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::super::cursor::Cursor;
use super::super::json::to_json;
use super::canonical_quantity;
use super::layout::{self, Layout, Part};
use super::wire::Writer;
use crate::schema::{Schema, SchemaOr, Shape, zero};
use crate::time::{Timestamp, go_duration};

/// The first capacity of a buffer for the fields of a struct.
const FIELDS_BYTES: usize = 512;

/// Writes the fields of the struct with which `json` begins.
pub fn message(out: &mut Writer, json: &[u8], schema: Schema<'_>) {
    Transcoder::new(json).message(out, schema);
}

/// Writes the zero value of a non-pointer Go field.
pub(super) fn zero_value(out: &mut Writer, number: u32, schema: Schema<'_>) {
    match schema.shape() {
        Shape::List { .. } | Shape::Map { .. } | Shape::Bytes => (),
        Shape::Time | Shape::MicroTime | Shape::Any(_) | Shape::SchemaOr { .. } => out.message(number, |_| ()),
        _ => Transcoder::new(&to_json(&zero(schema.types, schema.id), None)).value(out, number, schema),
    }
}

/// Each method consumes one value of the JSON.
struct Transcoder<'a> {
    json: Cursor<'a>,
    /// For each struct that is being read, where the encoding of each field is in the struct's buffer.
    spans: Vec<Option<Range<usize>>>,
    /// Buffers that structs have finished with.
    spare: Vec<Writer>,
}

impl<'a> Transcoder<'a> {
    fn new(json: &'a [u8]) -> Self {
        Self { json: Cursor::new(json), spans: Vec::new(), spare: Vec::new() }
    }

    /// JSON has the fields in another order than protobuf. So they are encoded as they come, and then arranged.
    fn message(&mut self, out: &mut Writer, schema: Schema<'_>) {
        let Shape::Struct { fields, .. } = schema.shape() else { return self.skip() };
        let mut encoded = self.spare.pop().unwrap_or_else(|| Writer(Vec::with_capacity(FIELDS_BYTES)));
        let first = self.spans.len();
        self.spans.resize(first + fields.len(), None);

        // Stored objects have the order of the schema, so each search begins after the last field.
        let mut next = 0;
        let is_map = self.json.enter(b'{');
        while is_map && let Some(name) = self.json.key() {
            let found = (next..fields.len()).chain(0..next).find(|index| fields[*index].name.as_bytes() == &*name);
            let Some(index) = found.filter(|index| fields[*index].number > 0 && !self.is_null()) else {
                self.skip();
                continue;
            };
            let start = encoded.0.len();
            self.value(&mut encoded, fields[index].number, schema.to(fields[index].node));
            self.spans[first + index] = Some(start..encoded.0.len());
            next = index + 1;
        }

        arrange(out, layout::of(schema, fields), &encoded.0, &self.spans[first..]);
        self.spans.truncate(first);
        encoded.0.clear();
        self.spare.push(encoded);
    }

    fn value(&mut self, out: &mut Writer, number: u32, schema: Schema<'_>) {
        match schema.shape() {
            Shape::Struct { .. } => out.message(number, |out| self.message(out, schema)),
            Shape::Map { values, .. } => self.entries(out, number, schema.to(*values)),
            Shape::List { items, wrapped: false, .. } => self.elements(out, number, schema.to(*items)),
            Shape::List { items, wrapped: true, .. } => {
                out.message(number, |out| self.elements(out, 1, schema.to(*items)));
            }
            Shape::String => out.bytes(number, &self.json.text()),
            Shape::Bytes => out.message(number, |out| {
                let start = out.0.len();
                if BASE64_STANDARD.decode_vec(self.json.text(), &mut out.0).is_err() {
                    out.0.truncate(start);
                }
            }),
            Shape::Bool => out.varint(number, self.flag().into()),
            Shape::Int32 | Shape::Int64 => out.varint(number, self.number()),
            Shape::Number => out.double(number, self.number()),
            Shape::Quantity => out.message(number, |out| out.bytes(1, self.parse(canonical_quantity).as_bytes())),
            Shape::IntOrString => out.message(number, |out| self.int_or_string(out)),
            Shape::Time | Shape::MicroTime => out.message(number, |out| {
                if let Some(time) = self.parse(Timestamp::parse) {
                    let (secs, nanos) = time.secs_and_nanos();
                    out.varint(1, secs);
                    out.varint(2, nanos);
                }
            }),
            Shape::Duration => out.message(number, |out| out.varint(1, self.parse(go_duration).unwrap_or(0))),
            Shape::Any(_) => out.message(number, |out| out.bytes(1, self.json.value())),
            Shape::SchemaOr { schema: inner, other } => {
                out.message(number, |out| self.schema_or(out, schema.to(*inner), *other));
            }
        }
    }

    fn value_or_zero(&mut self, out: &mut Writer, number: u32, schema: Schema<'_>) {
        if self.is_null() {
            self.skip();
            return zero_value(out, number, schema);
        }
        self.value(out, number, schema);
    }

    fn elements(&mut self, out: &mut Writer, number: u32, items: Schema<'_>) {
        let is_list = self.json.enter(b'[');
        while is_list && self.json.has_next() {
            self.value_or_zero(out, number, items);
        }
    }

    fn entries(&mut self, out: &mut Writer, number: u32, values: Schema<'_>) {
        let is_map = self.json.enter(b'{');
        while is_map && let Some(key) = self.json.key() {
            out.message(number, |out| {
                out.bytes(1, &key);
                match values.shape() {
                    Shape::Bytes if self.json.rest().starts_with(b"\"\"") => self.skip(),
                    _ => self.value_or_zero(out, 2, values),
                }
            });
        }
    }

    fn int_or_string(&mut self, out: &mut Writer) {
        let is_string = self.json.peek() == b'"';
        let (int, text) = if is_string { (0, self.json.text()) } else { (self.number(), Default::default()) };
        out.varint(1, is_string.into());
        out.varint(2, int);
        out.bytes(3, &text);
    }

    fn schema_or(&mut self, out: &mut Writer, schema: Schema<'_>, other: SchemaOr) {
        match (other, self.json.peek()) {
            (SchemaOr::Bool, b'{') => {
                out.varint(1, 1);
                self.value(out, 2, schema);
            }
            (SchemaOr::Bool, _) => out.varint(1, self.flag().into()),
            (_, b'{') => self.value(out, 1, schema),
            (SchemaOr::Schemas, _) => self.elements(out, 2, schema),
            (SchemaOr::Strings, _) => {
                let is_list = self.json.enter(b'[');
                while is_list && self.json.has_next() {
                    out.bytes(2, &self.json.text());
                }
            }
        }
    }

    fn is_null(&mut self) -> bool {
        self.json.peek() == b'n'
    }

    fn skip(&mut self) {
        self.json.value();
    }

    fn flag(&mut self) -> bool {
        self.json.value() == b"true"
    }

    /// Zero for a value of another type, which decoding has ruled out.
    fn number<N: std::str::FromStr + Default>(&mut self) -> N {
        str::from_utf8(self.json.value()).ok().and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    fn parse<T>(&mut self, parse: impl FnOnce(&str) -> T) -> T {
        parse(str::from_utf8(&self.json.text()).unwrap_or_default())
    }
}

fn arrange(out: &mut Writer, layout: &Layout, encoded: &[u8], spans: &[Option<Range<usize>>]) {
    for part in layout {
        match part {
            Part::Field { index, absent } => match spans[*index].clone() {
                Some(span) => out.0.extend_from_slice(&encoded[span]),
                None if absent.is_empty() => (),
                None => out.0.extend_from_slice(absent),
            },
            Part::Embedded { number, layout } => out.message(*number, |out| arrange(out, layout, encoded, spans)),
        }
    }
}
