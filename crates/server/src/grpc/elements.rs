//! Counts the elements of a request's repeated fields before it is decoded.
//!
//! An empty element takes two bytes on the wire and up to a hundred times as much in memory. The
//! count follows the service's descriptors, so it covers every method and field.

use std::collections::BTreeMap;

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};

use crate::access::http::Refusal;
use crate::counted_body::PREFIX_BYTES;
use crate::{DoorLimits, codes};

/// More nesting than any request has.
const MAX_DEPTH: usize = 16;

struct Field {
    is_repeated: bool,
    kind: Type,
    type_name: String,
}

/// The fields of all messages, by the message's full name and their number.
#[derive(Default)]
pub(super) struct Schema {
    messages: BTreeMap<String, BTreeMap<u32, Field>>,
    /// The request message of each method whose requests can have repeated fields, by path.
    requests: BTreeMap<String, String>,
}

impl Schema {
    pub(super) fn load() -> Self {
        // The reflection service has already decoded the same bytes.
        let set = FileDescriptorSet::decode(meridian_wire::FILE_DESCRIPTOR_SET).unwrap_or_default();
        let mut schema = Self::default();
        for file in &set.file {
            schema.add_messages(&format!(".{}", file.package()), &file.message_type);
        }
        for file in &set.file {
            for service in &file.service {
                for rpc in &service.method {
                    if !rpc.client_streaming() && schema.has_lists(rpc.input_type(), MAX_DEPTH) {
                        let path = format!("/{}.{}/{}", file.package(), service.name(), rpc.name());
                        schema.requests.insert(path, rpc.input_type().to_owned());
                    }
                }
            }
        }
        schema
    }

    fn add_messages(&mut self, scope: &str, messages: &[DescriptorProto]) {
        for message in messages {
            let name = format!("{scope}.{}", message.name());
            self.add_messages(&name, &message.nested_type);
            let fields = message.field.iter().map(|field| {
                let (kind, type_name) = (field.r#type(), field.type_name().to_owned());
                let is_repeated = field.label() == Label::Repeated;
                (field.number().cast_unsigned(), Field { is_repeated, kind, type_name })
            });
            self.messages.insert(name, fields.collect());
        }
    }

    fn has_lists(&self, message: &str, depth: usize) -> bool {
        let mut fields = self.messages.get(message).into_iter().flat_map(BTreeMap::values);
        depth == 0 || fields.any(|it| it.is_repeated || self.has_lists(&it.type_name, depth - 1))
    }

    /// Reads the body of a request that can have repeated fields, and refuses it if it has too many
    /// elements. The messages of a stream of calls are too small to need this.
    pub(super) async fn limit_elements(
        &self,
        request: Request,
        limits: &DoorLimits,
    ) -> Result<Request, Refusal> {
        let Some(message) = self.requests.get(request.uri().path()) else { return Ok(request) };
        let (parts, body) = request.into_parts();
        let most = limits.request_bytes;
        let body = to_bytes(body, most.saturating_add(PREFIX_BYTES)).await.map_err(|why| {
            Refusal::unread_body(
                &why,
                codes::TOO_LARGE,
                format!("cannot read a request of {most} bytes or less: {why}"),
            )
        })?;
        let limit = crate::elements::limit(limits);
        // An element takes at least one byte.
        if body.len() > limit {
            match self.count_body(message, &body) {
                Some(count) if count <= limit => {}
                Some(_) => return Err(crate::elements::too_many(limit)),
                None => return Err(Refusal::Door(codes::MALFORMED, "invalid protobuf".to_owned())),
            }
        }
        Ok(Request::from_parts(parts, Body::from(body)))
    }

    /// The server decodes every message of a body, even for a unary method.
    fn count_body(&self, message: &str, mut body: &[u8]) -> Option<usize> {
        let mut count = 0;
        while !body.is_empty() {
            let ([_compressed, length @ ..], rest) = body.split_first_chunk::<PREFIX_BYTES>()?;
            let (bytes, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
            count += 1 + self.count(message, bytes, MAX_DEPTH)?;
            body = rest;
        }
        Some(count)
    }

    /// The number of elements, or `None` if the bytes are not a message.
    fn count(&self, message: &str, mut bytes: &[u8], depth: usize) -> Option<usize> {
        let (fields, depth) = (self.messages.get(message)?, depth.checked_sub(1)?);
        let mut count = 0;
        while !bytes.is_empty() {
            let (number, wire_type) = decode_key(&mut bytes).ok()?;
            let length = match wire_type {
                WireType::Varint => decode_varint(&mut bytes).ok().map(|_| 0)?,
                WireType::ThirtyTwoBit => 4,
                WireType::SixtyFourBit => 8,
                WireType::LengthDelimited => decode_varint(&mut bytes).ok()?.try_into().ok()?,
                WireType::StartGroup | WireType::EndGroup => return None,
            };
            let (content, rest) = bytes.split_at_checked(length)?;
            bytes = rest;
            let Some(field) = fields.get(&number) else { continue };
            let own = usize::from(field.is_repeated);
            count += match field.kind {
                Type::Message => own + self.count(&field.type_name, content, depth)?,
                Type::String | Type::Bytes => own,
                // Packed numbers take at least one byte each.
                _ => own * content.len().max(1),
            };
        }
        Some(count)
    }
}

#[cfg(test)]
mod tests {
    use meridian_wire::v1;

    use super::*;

    fn count(schema: &Schema, method: &str, messages: &[Vec<u8>]) -> Option<usize> {
        let frame = |message: &Vec<u8>| {
            [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message].concat()
        };
        let body: Vec<u8> = messages.iter().flat_map(frame).collect();
        schema.count_body(&schema.requests[&format!("/meridian.v1.{method}")], &body)
    }

    #[test]
    fn nested_packed_and_trailing_elements_are_counted() {
        let schema = Schema::load();
        let get =
            v1::MultiGetRequest { keys: vec![vec![0x12; 50].into(); 7], ..Default::default() };
        let get = get.encode_to_vec();
        assert_eq!(count(&schema, "Kv/MultiGet", &[get.clone(), get.clone()]), Some(16));
        assert_eq!(count(&schema, "Kv/MultiGet", &[[&[0x7b, 0x7c], &get[..]].concat()]), None);
        let verify = v1::VerifyRequest { vnodes: vec![1; 9], ..Default::default() };
        assert_eq!(count(&schema, "Admin/Verify", &[verify.encode_to_vec()]), Some(10));
        for (method, has_lists) in [("Kv/Put", false), ("Kv/Get", false), ("Kv/ReadKey", true)] {
            assert_eq!(schema.requests.contains_key(&format!("/meridian.v1.{method}")), has_lists);
        }
    }
}
