//! This build keeps the gRPC fields and the internode messages of the release that it talks to
//! (`tests/release/README.md`).

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use meridian_service::AdminCall;
use meridian_tests::release::Release;
use meridian_wire::replica::{
    self, BatchItem, BatchWriter, OperationBody, OperationMessage, PeerCall, PeerMessage,
    RingFrame, annex,
};
use meridian_wire::v1;
use prost::Message;
use prost_types::{DescriptorProto, EnumDescriptorProto, FileDescriptorSet};

/// The entries of a recorded list, without its comments.
fn entries(file: &str) -> Vec<String> {
    let text = std::fs::read_to_string(Release::LATEST.file(file)).unwrap();
    let lines: Vec<_> = text.lines().filter(|it| !it.starts_with('#')).map(Into::into).collect();
    assert!(!lines.is_empty(), "{file} is empty");
    lines
}

fn list_types(
    scope: &str,
    messages: &[DescriptorProto],
    enums: &[EnumDescriptorProto],
    lines: &mut BTreeSet<String>,
) {
    for definition in enums {
        for value in &definition.value {
            let (name, number) = (value.name(), value.number());
            lines.insert(format!("enum {scope}{}.{name} {number}", definition.name()));
        }
    }
    for message in messages {
        let scope = format!("{scope}{}.", message.name());
        for field in &message.field {
            let kind = field.type_name.clone().unwrap_or_else(|| format!("{:?}", field.r#type()));
            let (name, number, label) = (field.name(), field.number(), field.label());
            lines.insert(format!("field {scope}{name} {number} {label:?} {kind}"));
        }
        list_types(&scope, &message.nested_type, &message.enum_type, lines);
    }
}

#[test]
fn rpcs_and_messages_keep_their_names_numbers_and_types() -> Result<()> {
    let mut current = BTreeSet::new();
    for file in FileDescriptorSet::decode(meridian_wire::FILE_DESCRIPTOR_SET)?.file {
        list_types("", &file.message_type, &file.enum_type, &mut current);
        for service in &file.service {
            for rpc in &service.method {
                let path = format!("/{}.{}/{}", file.package(), service.name(), rpc.name());
                current.insert(format!("rpc {path} {} {}", rpc.input_type(), rpc.output_type()));
            }
        }
    }
    let mut missing = entries("grpc.txt");
    missing.extend(entries("internode.txt"));
    missing.retain(|line| !current.contains(line));
    ensure!(missing.is_empty(), "changed or removed: {missing:#?}");
    Ok(())
}

/// Decodes a message to the types that a node works with, and encodes it again.
fn recode(kind: &str, bytes: Bytes) -> Result<Bytes> {
    macro_rules! protobuf {
        ($($name:ident)*) => {
            match kind {
                $(stringify!($name) => v1::$name::decode(bytes)?.encode_to_vec().into(),)*
                _ => bail!("unknown kind of message"),
            }
        };
    }
    Ok(match kind {
        "PeerMessage" => PeerMessage::decode(bytes)?.encode(),
        "Entry" => {
            let mark = replica::mark_of(&bytes);
            let entry = PeerMessage::decode(bytes)?.encode_entry();
            mark.into_iter().fold(entry, replica::with_mark)
        }
        "EntryWithHolder" => {
            let holder = annex::holder_of(&bytes).context("no holder")?;
            annex::with_holder(&PeerMessage::decode(bytes)?, holder)
        }
        "EntryWithWork" => {
            let work = annex::work_of(&bytes).context("no work")?;
            annex::with_work(&PeerMessage::decode(bytes)?, work)
        }
        "Batch" => {
            let (mut items, mut writer) = (Vec::new(), BatchWriter::default());
            BatchItem::each(&bytes, |item| items.push(item))?;
            for item in items {
                writer.push(&item.decode()?.encode_entry());
            }
            writer.finish()
        }
        "PeerAnnex" => {
            let span = annex::span_of(&bytes).context("no span")?;
            let failure = annex::merge_failure_of(&bytes).context("no merge failure")?;
            annex::with_merge_failure(&annex::with_span(&[], span), &failure)
        }
        "PartialContext" => {
            let report = annex::partial_context_of(&bytes).context("no partial context")?;
            annex::with_partial_context(&[], &report)
        }
        "OperationMessage" => {
            let mut message = OperationMessage::decode(bytes).context("not an operation")?;
            if let OperationBody::Call(call) = &mut message.body {
                let again = AdminCall::from(PeerCall::try_from(call.clone())?);
                (call.operation, call.request) = (again.operation, again.request);
            }
            message.encode()
        }
        "RingFrame" => RingFrame::decode(bytes).encode(),
        "VoteRecord" => replica::encode_vote_record(&replica::decode_vote_record(&bytes)?),
        "ReachedRecord" => replica::encode_reached(&replica::decode_reached(&bytes)?).into(),
        _ => protobuf!(
            LinkUp LinkDown LinkProfile DiscoveryEnvelope DiscoveryRequest DiscoveryResponse
            StoredMembers ReadIndexRequest ReadIndexResponse IndexCursor WaitLineRequest
            WaitLineResponse WatchReplicaRequest WatchPolled WatchFetched VnodeMark KeyRowsResponse
            BatchPartReply
        ),
    })
}

fn check(line: &str) -> Result<()> {
    let [kind, encoded, ..] = line.split(' ').collect::<Vec<_>>()[..] else {
        bail!("malformed line");
    };
    let again = STANDARD.encode(recode(kind, STANDARD.decode(encoded)?.into())?);
    ensure!(again == encoded, "is encoded as {again}");
    Ok(())
}

#[test]
fn internode_messages_keep_their_bytes() {
    let failure = |line: &String| Some(format!("{line}\n{:#}\n\n", check(line).err()?));
    let failures = String::from_iter(entries("messages.txt").iter().filter_map(failure));
    assert!(failures.is_empty(), "{failures}");
}
