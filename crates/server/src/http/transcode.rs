//! Converts an encoded response to JSON piece by piece, so that a large one is never in memory.
//!
//! The text is etcd's: fields under their protobuf names, without default values, bytes in base64,
//! 64-bit integers as strings. Fields are written in the order of the encoded message, which must
//! have the items of a list next to each other.

use std::fmt::Write as _;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf as _, BytesMut};
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};
use rpc::api::status::{Code, Status};

pub(super) const MALFORMED: Status =
    Status::fixed(Code::Internal, "a response cannot be converted to JSON");

/// Converts one message.
#[derive(Debug)]
pub struct Transcoder {
    /// The objects that have begun, the outermost first.
    open: Vec<Object>,
    /// The beginning of a field whose end has not arrived.
    rest: BytesMut,
    /// The bytes of the message that are converted.
    position: usize,
    text: String,
}

#[derive(Debug)]
struct Object {
    descriptor: MessageDescriptor,
    /// The position of its end.
    end: usize,
    /// The last field that was written.
    last: Option<FieldDescriptor>,
}

impl Transcoder {
    /// Begins a message of `len` bytes.
    pub(super) fn new(descriptor: MessageDescriptor, len: usize) -> Self {
        let open = vec![Object { descriptor, end: len, last: None }];
        Self { open, rest: BytesMut::new(), position: 0, text: "{".to_owned() }
    }

    /// Returns whether the text is complete.
    pub fn has_ended(&self) -> bool {
        self.open.is_empty()
    }

    /// Adds the next `piece` of the message, and returns the text of the fields that are complete.
    pub fn push(&mut self, piece: &[u8]) -> Result<String, Status> {
        let mut rest = std::mem::take(&mut self.rest);
        // Base64 makes data a third longer; names and numbers add little.
        self.text.reserve(piece.len() / 2 * 3 + 128);
        rest.extend_from_slice(piece);
        loop {
            while let Some(object) = self.open.pop_if(|object| object.end == self.position) {
                self.text.push_str(if object.last.is_some_and(|it| it.is_list()) {
                    "]}"
                } else {
                    "}"
                });
            }
            let Some(len) = self.convert_field(&rest)? else { break };
            rest.advance(len);
            self.position += len;
        }
        self.rest = rest;
        Ok(std::mem::take(&mut self.text))
    }

    /// Converts the first field of `input`, or begins it if it is a message. Returns the bytes that
    /// it has used; `None` if it needs more.
    fn convert_field(&mut self, input: &[u8]) -> Result<Option<usize>, Status> {
        let mut content = input;
        // An incomplete number continues in the next piece.
        let Ok((tag, wire_type)) = decode_key(&mut content) else { return Ok(None) };
        let Ok(number) = decode_varint(&mut content) else { return Ok(None) };
        let head_len = input.len() - content.len();
        let content_len = match wire_type {
            WireType::Varint => 0,
            WireType::LengthDelimited => usize::try_from(number).or(Err(MALFORMED))?,
            _ => return Err(MALFORMED),
        };
        let object = self.open.last_mut().ok_or(MALFORMED)?;
        let end = (self.position + head_len).checked_add(content_len);
        let end = end.filter(|end| *end <= object.end).ok_or(MALFORMED)?;
        let field = object.descriptor.get_field(tag);
        let kind = field.as_ref().map(FieldDescriptor::kind);
        if let (Some(field), Some(Kind::Message(descriptor))) = (&field, &kind) {
            object.begin(field, &mut self.text);
            self.text.push('{');
            self.open.push(Object { descriptor: descriptor.clone(), end, last: None });
            return Ok(Some(head_len));
        }
        let Some(content) = content.get(..content_len) else { return Ok(None) };
        if let Some((field, kind)) = field.zip(kind)
            && (number != 0 || field.is_list() || field.supports_presence())
        {
            if kind.wire_type() != wire_type {
                return Err(MALFORMED);
            }
            object.begin(&field, &mut self.text);
            put_value(&kind, number, content, &mut self.text)?;
        }
        Ok(Some(head_len + content_len))
    }
}

impl Object {
    /// Writes what precedes a value of `field`.
    fn begin(&mut self, field: &FieldDescriptor, text: &mut String) {
        match &self.last {
            Some(last) if last.number() == field.number() && field.is_list() => {
                return text.push(',');
            }
            Some(last) => text.push_str(if last.is_list() { "]," } else { "," }),
            None => {}
        }
        text.push('"');
        text.push_str(field.name());
        text.push_str(if field.is_list() { "\":[" } else { "\":" });
        self.last = Some(field.clone());
    }
}

/// Writes a value that is no message: `number` or `content`, whichever its kind has.
fn put_value(kind: &Kind, number: u64, content: &[u8], text: &mut String) -> Result<(), Status> {
    let signed = number.cast_signed();
    let written = match kind {
        // Many JSON parsers support 53 bits only.
        Kind::Int64 => write!(text, "\"{signed}\""),
        Kind::Uint64 => write!(text, "\"{number}\""),
        Kind::Int32 | Kind::Uint32 => write!(text, "{signed}"),
        Kind::Bool => write!(text, "{}", number != 0),
        Kind::Enum(names) => match i32::try_from(signed).ok().and_then(|it| names.get_value(it)) {
            Some(value) => write!(text, "\"{}\"", value.name()),
            None => write!(text, "{signed}"),
        },
        Kind::String => {
            let string = std::str::from_utf8(content).or(Err(MALFORMED))?;
            write!(text, "{}", serde_json::Value::from(string))
        }
        Kind::Bytes => {
            text.push('"');
            STANDARD.encode_string(content, text);
            text.write_char('"')
        }
        // No response has such a field.
        _ => return Err(MALFORMED),
    };
    written.or(Err(MALFORMED))
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_reflect::{DynamicMessage, SerializeOptions, Value};
    use rpc::api::method::Method;

    use super::*;
    use crate::http::json::Shape;

    /// Fills a message with values that depend on `seed`. Seed 0 leaves all but messages empty.
    fn sample(descriptor: &MessageDescriptor, seed: usize, depth: usize) -> DynamicMessage {
        let mut message = DynamicMessage::new(descriptor.clone());
        for (place, field) in descriptor.fields().enumerate() {
            let seed = if seed == 0 { 0 } else { seed + place };
            let number = [0, 1, -1, 127, 128, i64::MAX, i64::MIN][seed % 7];
            let value = |seed: usize| match field.kind() {
                Kind::Message(inner) => Value::Message(sample(&inner, seed, depth + 1)),
                Kind::Int64 => Value::I64(number),
                Kind::Uint64 => Value::U64(number.cast_unsigned()),
                Kind::Uint32 => Value::U32([0, 7, u32::MAX][seed % 3]),
                Kind::Bool => Value::Bool(seed % 2 == 1),
                Kind::Enum(_) => Value::EnumNumber([0, 1, 2, 99][seed % 4]),
                Kind::String => Value::String(["", "a", "\"\\\n\u{1}é<"][seed % 3].to_owned()),
                Kind::Bytes => Value::Bytes(vec![0xfb; [0, 1, 2, 300][seed % 4]].into()),
                other => panic!("{} has the type {other:?}", field.full_name()),
            };
            if depth > 4 || field.containing_oneof().is_some() && seed % 3 == 2 {
                continue;
            }
            let items = || (0..seed % 4).map(|item| value(seed * item)).collect();
            message.set_field(
                &field,
                if field.is_list() { Value::List(items()) } else { value(seed) },
            );
        }
        message
    }

    /// The oracle is the library's converter, which needs the whole message.
    fn transcode(mut transcoder: Transcoder, encoded: &[u8], piece_len: usize) -> String {
        let mut text = transcoder.push(&[]).unwrap();
        for piece in encoded.chunks(piece_len) {
            assert!(!transcoder.has_ended());
            text += &transcoder.push(piece).unwrap();
        }
        assert!(transcoder.has_ended());
        text
    }

    #[test]
    fn pieces_of_every_response_make_the_text_of_the_whole() {
        let is_etcds = |method: &&Method| {
            ["etcdserverpb.", "v3lockpb.", "v3electionpb."]
                .iter()
                .any(|it| method.service().starts_with(it))
        };
        let options = SerializeOptions::new().use_proto_field_name(true).skip_default_fields(true);
        for method in Method::ALL.iter().filter(is_etcds) {
            let shape = Shape::of(*method);
            for seed in 0..30 {
                let (message, mut whole) = (sample(&shape.output, seed, 0), Vec::new());
                let serializer = &mut serde_json::Serializer::new(&mut whole);
                message.serialize_with_options(serializer, &options).unwrap();
                let encoded = message.encode_to_vec();
                for piece_len in [1, 7, usize::MAX >> 1] {
                    let text = transcode(shape.transcoder(encoded.len()), &encoded, piece_len);
                    assert_eq!(text, String::from_utf8_lossy(&whole), "{method:?}, seed {seed}");
                }
            }
        }
    }
}
