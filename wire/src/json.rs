//! Writes serialised protobuf messages as the JSON of proto3, by a table of their fields.
//!
//! Fields are written in the order of the table, 64-bit integers as strings, bytes as base64, enums by name. Zero
//! values are left out, unless the field has presence. As by a parser, unknown fields are skipped, the last value of
//! a field counts, and the parts of a message are merged.

use std::collections::HashMap;

use data_encoding::BASE64;

/// Deeper messages are refused, because they are written recursively.
const MAX_DEPTH: usize = 1000;

/// The type of a field.
pub enum Kind {
    Int64,
    Uint64,
    Uint32,
    Bool,
    Text,
    Bytes,
    Enum(HashMap<i32, String>),
    /// The position of its fields in the [`Schema`].
    Message(usize),
}

/// A field of a message. Its name needs no escaping.
pub struct Field {
    pub number: u64,
    pub name: String,
    pub kind: Kind,
    pub is_repeated: bool,
    pub has_presence: bool,
}

/// The fields of each message.
pub struct Schema(pub Vec<Vec<Field>>);

/// The bytes are no message of this type.
#[derive(Debug, PartialEq)]
pub struct Malformed;

#[derive(Clone, Copy)]
enum Value<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

fn varint(rest: &mut &[u8]) -> Result<u64, Malformed> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first().ok_or(Malformed)?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(Malformed)
}

fn take<'a>(rest: &mut &'a [u8], size: u64) -> Result<&'a [u8], Malformed> {
    rest.split_off(..usize::try_from(size).map_err(|_| Malformed)?).ok_or(Malformed)
}

impl Schema {
    /// The message of this type whose serialised form is `parts`, each with whole fields.
    pub fn write(&self, message: usize, parts: &[&[u8]]) -> Result<Vec<u8>, Malformed> {
        let size: usize = parts.iter().map(|part| part.len()).sum();
        let mut writer =
            Writer { schema: self, json: Vec::with_capacity(2 * size + 256), values: Vec::new() };
        let fields = self.0.get(message).ok_or(Malformed)?;
        for part in parts {
            writer.collect(fields, part)?;
        }
        writer.object(fields, 0, MAX_DEPTH)?;
        Ok(writer.json)
    }
}

struct Writer<'a> {
    schema: &'a Schema,
    json: Vec<u8>,
    /// Of the messages that are being written, the innermost last: the position of a field, and a value.
    values: Vec<(usize, Value<'a>)>,
}

impl<'a> Writer<'a> {
    fn collect(&mut self, fields: &[Field], mut rest: &'a [u8]) -> Result<(), Malformed> {
        while !rest.is_empty() {
            let tag = varint(&mut rest)?;
            let value = match tag & 7 {
                0 => Value::Number(varint(&mut rest)?),
                1 => Value::Bytes(take(&mut rest, 8)?),
                2 => Value::Bytes(varint(&mut rest).and_then(|size| take(&mut rest, size))?),
                5 => Value::Bytes(take(&mut rest, 4)?),
                _ => return Err(Malformed),
            };
            let Some(position) = fields.iter().position(|field| field.number == tag >> 3) else { continue };
            let is_number = !matches!(fields[position].kind, Kind::Text | Kind::Bytes | Kind::Message(_));
            match value {
                Value::Bytes(mut packed) if is_number && fields[position].is_repeated => {
                    while !packed.is_empty() {
                        self.values.push((position, Value::Number(varint(&mut packed)?)));
                    }
                }
                _ => self.values.push((position, value)),
            }
        }
        Ok(())
    }

    /// Writes the values from `start` on, and removes them.
    fn object(&mut self, fields: &'a [Field], start: usize, depth: usize) -> Result<(), Malformed> {
        let depth = depth.checked_sub(1).ok_or(Malformed)?;
        self.values[start..].sort_by_key(|(position, _)| *position);
        self.json.push(b'{');
        let (opened, last) = (self.json.len(), self.values.len());
        let mut first = start;
        while first < last {
            let position = self.values[first].0;
            let end = first + self.values[first..last].partition_point(|(other, _)| *other == position);
            let field = &fields[position];
            let is_zero = matches!(self.values[end - 1].1, Value::Number(0) | Value::Bytes([]));
            if field.is_repeated || field.has_presence || !is_zero {
                self.json.extend_from_slice(if self.json.len() > opened { b",\"" } else { b"\"" });
                self.json.extend_from_slice(field.name.as_bytes());
                self.json.extend_from_slice(b"\":");
                if field.is_repeated {
                    for at in first..end {
                        self.json.push(if at == first { b'[' } else { b',' });
                        self.value(&field.kind, at, at + 1, depth)?;
                    }
                    self.json.push(b']');
                } else {
                    self.value(&field.kind, first, end, depth)?;
                }
            }
            first = end;
        }
        self.json.push(b'}');
        self.values.truncate(start);
        Ok(())
    }

    /// Writes one value, which was given at `first..end`.
    fn value(&mut self, kind: &'a Kind, first: usize, end: usize, depth: usize) -> Result<(), Malformed> {
        let mut digits = itoa::Buffer::new();
        match (kind, self.values[end - 1].1) {
            (Kind::Message(message), _) => {
                let (fields, start) = (self.schema.0.get(*message).ok_or(Malformed)?, self.values.len());
                for at in first..end {
                    let Value::Bytes(part) = self.values[at].1 else { return Err(Malformed) };
                    self.collect(fields, part)?;
                }
                self.object(fields, start, depth)?;
            }
            (Kind::Int64, Value::Number(number)) => self.quoted(digits.format(number as i64)),
            (Kind::Uint64, Value::Number(number)) => self.quoted(digits.format(number)),
            (Kind::Uint32, Value::Number(number)) => self.json.extend(digits.format(number as u32).bytes()),
            (Kind::Bool, Value::Number(number)) => self.json.extend((number != 0).to_string().bytes()),
            (Kind::Enum(names), Value::Number(number)) => match names.get(&(number as i32)) {
                Some(name) => self.quoted(name),
                None => self.json.extend(digits.format(number as i32).bytes()),
            },
            (Kind::Bytes, Value::Bytes(bytes)) => {
                let start = self.json.len() + 1;
                let end = start + BASE64.encode_len(bytes.len());
                self.json.resize(end + 1, b'"');
                BASE64.encode_mut(bytes, &mut self.json[start..end]);
            }
            (Kind::Text, Value::Bytes(bytes)) => self.text(str::from_utf8(bytes).map_err(|_| Malformed)?),
            _ => return Err(Malformed),
        }
        Ok(())
    }

    fn quoted(&mut self, plain: &str) {
        self.json.push(b'"');
        self.json.extend_from_slice(plain.as_bytes());
        self.json.push(b'"');
    }

    fn text(&mut self, text: &str) {
        self.json.push(b'"');
        for byte in text.bytes() {
            match b"\"\\\x08\x0c\n\r\t".iter().position(|special| *special == byte) {
                Some(at) => self.json.extend([b'\\', b"\"\\bfnrt"[at]]),
                None if byte < 0x20 => self.json.extend(format!("\\u{byte:04x}").bytes()),
                None => self.json.push(byte),
            }
        }
        self.json.push(b'"');
    }
}
