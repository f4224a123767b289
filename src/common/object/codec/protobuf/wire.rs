//! The protobuf wire format: tags, varints and lengths.

use super::super::super::schema::DecodeError;

const VARINT_BYTES_MAX: usize = 10;

/// A message being written.
#[derive(Default)]
pub struct Writer(pub Vec<u8>);

impl Writer {
    fn tag(&mut self, number: u32, kind: u8) {
        self.raw_varint(u64::from(number) << 3 | u64::from(kind));
    }

    fn raw_varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }

    pub fn varint(&mut self, number: u32, value: i64) {
        self.tag(number, 0);
        self.raw_varint(value as u64);
    }

    pub fn double(&mut self, number: u32, value: f64) {
        self.tag(number, 1);
        self.0.extend(value.to_le_bytes());
    }

    pub fn bytes(&mut self, number: u32, value: &[u8]) {
        self.head(number, value.len());
        self.0.extend(value);
    }

    /// Writes the output of `fill` as a nested message.
    pub fn message(&mut self, number: u32, fill: impl FnOnce(&mut Self)) {
        // The length is only known afterwards. For most messages it takes one byte.
        self.head(number, 0);
        let start = self.0.len();
        fill(self);
        self.set_len(start);
    }

    /// Begins a nested message whose `len` bytes follow.
    pub fn head(&mut self, number: u32, len: usize) {
        self.tag(number, 2);
        self.raw_varint(len as u64);
    }

    /// The length of a field whose value has `len` bytes.
    pub fn field_len(number: u32, len: usize) -> usize {
        let varint_len = |value: u64| (value | 1).ilog2() as usize / 7 + 1;
        varint_len(u64::from(number) << 3) + varint_len(len as u64) + len
    }

    /// Replaces the byte before `start` with the length of what follows it.
    fn set_len(&mut self, start: usize) {
        let end = self.0.len();
        if let Ok(len @ ..0x80) = u8::try_from(end - start) {
            self.0[start - 1] = len;
            return;
        }

        self.raw_varint((end - start) as u64);
        let mut prefix = [0; VARINT_BYTES_MAX];
        let prefix = &mut prefix[..self.0.len() - end];
        prefix.copy_from_slice(&self.0[end..]);
        self.0.pop();
        self.0.copy_within(start..end, start - 1 + prefix.len());
        self.0[start - 1..][..prefix.len()].copy_from_slice(prefix);
    }
}

/// The value of a field as it is on the wire.
#[derive(Clone, Copy, Debug)]
pub enum Value<'a> {
    Varint(u64),
    Fixed64(u64),
    Fixed32,
    Bytes(&'a [u8]),
}

impl<'a> Value<'a> {
    /// The protobuf wire type.
    pub(crate) fn wire_type(self) -> u8 {
        match self {
            Self::Varint(_) => 0,
            Self::Fixed64(_) => 1,
            Self::Bytes(_) => 2,
            Self::Fixed32 => 5,
        }
    }

    pub fn bytes(self) -> Result<&'a [u8], DecodeError> {
        match self {
            Self::Bytes(bytes) => Ok(bytes),
            _ => Err(bad("wrong wireType")),
        }
    }

    pub fn text(self) -> Result<&'a str, DecodeError> {
        std::str::from_utf8(self.bytes()?).map_err(|_| bad("string field contains invalid UTF-8"))
    }

    pub fn int(self) -> Result<i64, DecodeError> {
        match self {
            Self::Varint(value) => Ok(value as i64),
            _ => Err(bad("wrong wireType")),
        }
    }

    pub fn double(self) -> Result<f64, DecodeError> {
        match self {
            Self::Fixed64(bits) => Ok(f64::from_bits(bits)),
            _ => Err(bad("wrong wireType")),
        }
    }
}

pub fn bad(why: &str) -> DecodeError {
    DecodeError::Syntax(format!("proto: {why}"))
}

/// A message being read.
pub struct Wire<'a>(&'a [u8]);

impl<'a> Wire<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self(bytes)
    }

    /// Each field's number and value, in the order they come.
    pub fn fields(mut self) -> impl Iterator<Item = Result<(u32, Value<'a>), DecodeError>> {
        std::iter::from_fn(move || {
            if self.0.is_empty() {
                return None;
            }
            let field = self.field();
            if field.is_err() {
                self.0 = &[];
            }
            Some(field)
        })
    }

    fn field(&mut self) -> Result<(u32, Value<'a>), DecodeError> {
        let tag = self.varint()?;
        let number = u32::try_from(tag >> 3).map_err(|_| bad("illegal tag"))?;
        let value = match tag & 7 {
            0 => Value::Varint(self.varint()?),
            1 => Value::Fixed64(u64::from_le_bytes(self.take(8)?.try_into().unwrap_or_default())),
            2 => {
                let len = usize::try_from(self.varint()?).map_err(|_| bad("negative length"))?;
                Value::Bytes(self.take(len)?)
            }
            5 => self.take(4).map(|_| Value::Fixed32)?,
            _ => return Err(bad("illegal wireType")),
        };
        Ok((number, value))
    }

    fn varint(&mut self) -> Result<u64, DecodeError> {
        let mut value = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.take(1)?[0];
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(value);
            }
        }
        Err(bad("integer overflow"))
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self.0.split_at_checked(len).ok_or_else(|| DecodeError::Syntax("unexpected EOF".into()))?;
        self.0 = rest;
        Ok(taken)
    }
}
