//! JSON schemas of the admin operations' messages, from their protobuf descriptors.
//!
//! The JSON is serde's rendering of the generated structs, not the canonical protobuf mapping.

use meridian_wire::operations::DESCRIPTOR;
use prost::Message;
use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FieldDescriptorProto, FileDescriptorProto};
use serde_json::{Map, Value, json};

use super::SCHEMAS;

/// Field numbers of `descriptor.proto`, which locate comments: a file's messages and services, and
/// the fields or methods of either.
const MESSAGES: usize = 4;
const SERVICES: usize = 6;
const MEMBERS: usize = 2;

pub(super) struct Rpc {
    pub(super) comment: String,
    pub(super) request: Value,
    pub(super) response: Value,
}

/// The messages of `operations.proto`, and the schemas of those that were referred to.
pub(super) struct Messages {
    file: FileDescriptorProto,
    schemas: Map<String, Value>,
}

impl Messages {
    pub(super) fn load() -> Self {
        // The build script encoded these bytes.
        Self { file: Message::decode(DESCRIPTOR).unwrap_or_default(), schemas: Map::new() }
    }

    pub(super) fn into_schemas(self) -> Map<String, Value> {
        self.schemas
    }

    pub(super) fn rpc(&mut self, name: &str) -> Option<Rpc> {
        let methods = &self.file.service.first()?.method;
        let index = methods.iter().position(|method| method.name() == name)?;
        let method = methods[index].clone();
        Some(Rpc {
            comment: self.comment(&[SERVICES, 0, MEMBERS, index]).unwrap_or_default(),
            request: self.reference(method.input_type()),
            response: self.reference(method.output_type()),
        })
    }

    fn comment(&self, path: &[usize]) -> Option<String> {
        let mut locations = self.file.source_code_info.iter().flat_map(|info| &info.location);
        let path = || path.iter().filter_map(|step| i32::try_from(*step).ok());
        let location = locations.find(|location| location.path.iter().copied().eq(path()))?;
        Some(Vec::from_iter(location.leading_comments.as_ref()?.split_whitespace()).join(" "))
    }

    /// A reference to a message's schema. The prefix keeps its name apart from those of Rust types.
    fn reference(&mut self, type_name: &str) -> Value {
        let name = format!("v1.{}", short(type_name));
        let index = self.file.message_type.iter().position(|it| it.name() == short(type_name));
        if let Some(index) = index.filter(|_| !self.schemas.contains_key(&name)) {
            // The placeholder ends the recursion of a message that contains itself.
            self.schemas.insert(name.clone(), Value::Null);
            let schema = self.message(index);
            self.schemas.insert(name.clone(), schema);
        }
        json!({ "$ref": format!("{SCHEMAS}{name}") })
    }

    /// A request may omit any field but must not have unknown ones. A response has every field, and
    /// later versions may add more.
    fn message(&mut self, index: usize) -> Value {
        let message = self.file.message_type[index].clone();
        let mut schema = json!({ "type": "object", "properties": {} });
        self.describe(&mut schema, &[MESSAGES, index]);
        for (at, field) in message.field.iter().enumerate() {
            let mut property = self.field(&message, field);
            self.describe(&mut property, &[MESSAGES, index, MEMBERS, at]);
            schema["properties"][field.name()] = property;
        }
        if self.is_input(message.name()) {
            schema["additionalProperties"] = false.into();
        } else {
            schema["required"] = message.field.iter().map(FieldDescriptorProto::name).collect();
        }
        schema
    }

    fn describe(&self, schema: &mut Value, path: &[usize]) {
        if let Some(comment) = self.comment(path) {
            schema["description"] = comment.into();
        }
    }

    /// Whether a request is or contains the message.
    fn is_input(&self, name: &str) -> bool {
        let methods = self.file.service.iter().flat_map(|service| &service.method);
        let mut inputs: Vec<&str> = methods.map(|method| short(method.input_type())).collect();
        let mut visited = 0;
        while let Some(input) = inputs.get(visited).copied() {
            visited += 1;
            let message = self.file.message_type.iter().filter(|it| it.name() == input);
            let with_entries = message.flat_map(|it| it.nested_type.iter().chain([it]));
            for field in with_entries.flat_map(|it| &it.field) {
                if !inputs.contains(&short(field.type_name())) {
                    inputs.push(short(field.type_name()));
                }
            }
        }
        inputs.contains(&name)
    }

    fn field(&mut self, message: &DescriptorProto, field: &FieldDescriptorProto) -> Value {
        // The only nested messages are the entries of maps.
        let entry = message.nested_type.iter().find(|it| it.name() == short(field.type_name()));
        if let Some([_key, value]) = entry.map(|entry| entry.field.as_slice()) {
            return json!({ "type": "object", "additionalProperties": self.value(value) });
        }
        let value = self.value(field);
        if field.label() == Label::Repeated {
            json!({ "type": "array", "items": value })
        } else if field.proto3_optional() || field.r#type() == Type::Message {
            json!({ "anyOf": [value, { "type": "null" }] })
        } else {
            value
        }
    }

    fn value(&mut self, field: &FieldDescriptorProto) -> Value {
        let unsigned = |format| json!({ "type": "integer", "format": format, "minimum": 0 });
        let signed = |format| json!({ "type": "integer", "format": format });
        match field.r#type() {
            Type::String => json!({ "type": "string" }),
            Type::Bool => json!({ "type": "boolean" }),
            Type::Double | Type::Float => json!({ "type": "number" }),
            Type::Uint32 | Type::Fixed32 => unsigned("uint32"),
            Type::Uint64 | Type::Fixed64 => unsigned("uint64"),
            Type::Int32 | Type::Sint32 | Type::Sfixed32 | Type::Enum => signed("int32"),
            Type::Int64 | Type::Sint64 | Type::Sfixed64 => signed("int64"),
            Type::Bytes => json!({ "type": "array", "items": unsigned("uint8") }),
            Type::Message | Type::Group => self.reference(field.type_name()),
        }
    }
}

/// A type's name without its package.
fn short(type_name: &str) -> &str {
    type_name.rsplit('.').next().unwrap_or_default()
}
