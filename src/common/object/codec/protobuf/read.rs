//! Protobuf messages to trees.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use super::super::super::schema::{
    DecodeError, Decoded, Empty, Field, ListKind, Schema, SchemaOr, Shape, decode_untyped, is_empty, zero,
};
use super::super::super::time::Timestamp;
use super::super::super::tree::{Map, Tree};
use super::super::reader::DEPTH_MAX;
use super::wire::{Value, Wire, bad};
use crate::schema::elements::ElementCount;
use skiff_base::duration::show_nanos as show_go_duration;

/// Reads the fields of a struct; unknown numbers are skipped.
pub fn message(bytes: &[u8], schema: Schema<'_>) -> Result<Tree, DecodeError> {
    Reader { depth: 0, elements: ElementCount::default() }.message(bytes, schema)
}

struct Reader {
    /// Levels of the JSON form, in which the object is stored and must be readable.
    depth: u32,
    elements: ElementCount,
}

impl Reader {
    fn check_depth(&self, levels_below: usize) -> Result<(), DecodeError> {
        if self.depth as usize + levels_below > DEPTH_MAX as usize {
            return Err(DecodeError::Syntax("exceeded max depth".into()));
        }
        Ok(())
    }

    /// Reads an element of a list or map, which is a level of its own in JSON.
    fn nested<T>(&mut self, read: impl FnOnce(&mut Self) -> Result<T, DecodeError>) -> Result<T, DecodeError> {
        self.depth += 1;
        let element = read(self)?;
        self.depth -= 1;
        Ok(element)
    }

    fn count_element(&mut self, kind: &ListKind, len: usize) -> Result<(), DecodeError> {
        self.elements.add(kind, len).map_err(|error| DecodeError::Syntax(error.to_string()))
    }

    fn message(&mut self, bytes: &[u8], schema: Schema<'_>) -> Result<Tree, DecodeError> {
        self.depth += 1;
        self.check_depth(0)?;
        let mut map = Map::new();
        if let Shape::Struct { fields, .. } = schema.shape() {
            self.level(bytes, schema, fields, [0, 0], &mut map)?;
        }
        self.depth -= 1;
        Ok(Tree::Object(map))
    }

    /// Reads the fields that are inside the messages `around`, outermost first.
    fn level(
        &mut self,
        bytes: &[u8],
        schema: Schema<'_>,
        fields: &[Field],
        around: [u8; 2],
        map: &mut Map,
    ) -> Result<(), DecodeError> {
        for item in Wire::new(bytes).fields() {
            let (number, value) = item?;
            if let Some(field) = fields.iter().find(|field| field.inside == around && field.number == number) {
                check_type(field, value, schema.to(field.node))?;
                let read = self.field(field, value, schema.to(field.node), map.remove(&*field.name))?;
                map.extend(read.map(|read| (field.name.clone().into_owned(), read)));
                continue;
            }
            let inside = match (around, u8::try_from(number)) {
                ([0, _], Ok(number)) => [number, 0],
                ([outer, 0], Ok(number)) => [outer, number],
                _ => continue,
            };
            let leads_inside = |field: &Field| field.inside == inside || around[0] == 0 && field.inside[0] == inside[0];
            if inside[0] != 0 && fields.iter().any(leads_inside) {
                self.level(value.bytes()?, schema, fields, inside, map)?;
            }
        }
        Ok(())
    }

    fn field(
        &mut self,
        field: &Field,
        value: Value<'_>,
        schema: Schema<'_>,
        old: Option<Tree>,
    ) -> Result<Option<Tree>, DecodeError> {
        let read = match schema.shape() {
            Shape::List { items, kind, wrapped: false, .. } => {
                let mut list = match old {
                    Some(Tree::Array(list)) => list,
                    _ => Vec::new(),
                };
                self.count_element(kind, list.len())?;
                list.push(self.nested(|reader| reader.value(value, schema.to(*items)))?);
                Tree::Array(list)
            }
            Shape::Map { values, .. } => {
                let mut map = match old {
                    Some(Tree::Object(map)) => map,
                    _ => Map::new(),
                };
                let (key, value) = self.nested(|reader| reader.entry(value.bytes()?, schema.to(*values)))?;
                map.insert(key.into(), value);
                Tree::Object(map)
            }
            _ => self.value(value, schema)?,
        };
        let means_nothing = field.empty == Empty::Drop && is_empty(&read) || read.is_null();
        Ok((!means_nothing).then_some(read))
    }

    fn entry(&mut self, bytes: &[u8], values: Schema<'_>) -> Result<(String, Tree), DecodeError> {
        let (mut key, mut read) = (String::new(), zero(values.types, values.id));
        if matches!(values.shape(), Shape::Bytes) {
            read = "".into();
        }
        for item in Wire::new(bytes).fields() {
            match item? {
                (1, value) => key = value.text()?.to_owned(),
                (2, value) => read = self.value(value, values)?,
                _ => (),
            }
        }
        Ok((key, read))
    }

    fn value(&mut self, value: Value<'_>, schema: Schema<'_>) -> Result<Tree, DecodeError> {
        Ok(match schema.shape() {
            Shape::Struct { .. } => self.message(value.bytes()?, schema)?,
            Shape::List { items, kind, .. } => {
                let items = schema.to(*items);
                let mut list = Vec::new();
                for item in Wire::new(value.bytes()?).fields() {
                    self.count_element(kind, list.len())?;
                    list.push(self.value(item?.1, items)?);
                }
                Tree::Array(list)
            }
            Shape::Map { .. } => return Err(bad("unexpected map")),
            Shape::String => value.text()?.into(),
            Shape::Bytes => BASE64_STANDARD.encode(value.bytes()?).into(),
            Shape::Bool => (value.int()? != 0).into(),
            Shape::Int32 => (value.int()? as i32).into(),
            Shape::Int64 => value.int()?.into(),
            Shape::Number => value.double()?.into(),
            Shape::Quantity => {
                let text = nested(value, 1)?.map(Value::text).transpose()?.unwrap_or("0");
                super::super::super::quantity::Quantity::normalize(text)
                    .map_err(|error| DecodeError::Type(error.to_string()))?
                    .into()
            }
            Shape::IntOrString => int_or_string(value)?,
            Shape::Time => time(value)?.map_or(Tree::Null, Tree::from),
            Shape::MicroTime => time(value)?.map_or(Tree::Null, |time| time.micros().into()),
            Shape::Duration => {
                show_go_duration(nested(value, 1)?.map(Value::int).transpose()?.unwrap_or_default()).into()
            }
            Shape::Any(_) => match nested(value, 1)? {
                Some(raw) if !raw.bytes()?.is_empty() => {
                    let Decoded { tree, .. } = decode_untyped(raw.bytes()?)?;
                    self.check_depth(tree.extent().depth)?;
                    tree
                }
                _ => Tree::Null,
            },
            Shape::SchemaOr { schema: inner, other } => self.schema_or(value.bytes()?, schema.to(*inner), *other)?,
        })
    }

    fn schema_or(&mut self, bytes: &[u8], schema: Schema<'_>, other: SchemaOr) -> Result<Tree, DecodeError> {
        let mut list = Vec::new();
        let mut read = None;
        for item in Wire::new(bytes).fields() {
            match (other, item?) {
                (SchemaOr::Bool, (1, value)) => {
                    read = Some(read.unwrap_or_else(|| Tree::from(value.int().is_ok_and(|flag| flag != 0))))
                }
                (SchemaOr::Bool, (2, value)) => read = Some(self.message(value.bytes()?, schema)?),
                (_, (1, value)) => read = Some(self.message(value.bytes()?, schema)?),
                (SchemaOr::Schemas, (2, value)) => {
                    list.push(self.nested(|reader| reader.message(value.bytes()?, schema))?)
                }
                (SchemaOr::Strings, (2, value)) => list.push(value.text()?.into()),
                _ => (),
            }
        }
        Ok(read.unwrap_or(Tree::Array(list)))
    }
}

/// Rejects a value with the wrong wire type, using the Go field name.
fn check_type(field: &Field, value: Value<'_>, schema: Schema<'_>) -> Result<(), DecodeError> {
    let wanted = match schema.shape() {
        Shape::Bool | Shape::Int32 | Shape::Int64 => 0,
        Shape::Number => 1,
        Shape::List { .. } => return Ok(()), // numbers may come one by one or packed
        _ => 2,
    };
    if value.wire_type() == wanted {
        return Ok(());
    }
    let name = match &*field.name {
        "metadata" => "ObjectMeta".to_owned(),
        name => name[..1].to_uppercase() + &name[1..],
    };
    Err(bad(&format!("wrong wireType = {} for field {name}", value.wire_type())))
}

/// The last field `number` of a wrapper message.
fn nested(value: Value<'_>, number: u32) -> Result<Option<Value<'_>>, DecodeError> {
    let mut found = None;
    for item in Wire::new(value.bytes()?).fields() {
        let (seen, value) = item?;
        if seen == number {
            found = Some(value);
        }
    }
    Ok(found)
}

fn int_or_string(value: Value<'_>) -> Result<Tree, DecodeError> {
    let int = |number| nested(value, number)?.map(Value::int).transpose().map(Option::unwrap_or_default);
    if int(1)? == 1 {
        let text = nested(value, 3)?.map(Value::text).transpose()?;
        return Ok(text.unwrap_or_default().into());
    }
    Ok((int(2)? as i32).into())
}

fn time(value: Value<'_>) -> Result<Option<Timestamp>, DecodeError> {
    if value.bytes()?.is_empty() {
        return Ok(None);
    }
    let int = |number| nested(value, number)?.map(Value::int).transpose().map(Option::unwrap_or_default);
    let (secs, nanos) = (int(1)?, int(2)?);
    Ok(Some(Timestamp::from_nanos(i128::from(secs) * 1_000_000_000 + i128::from(nanos))))
}
