//! This build understands the internode messages of the latest release, and encodes them in the same
//! way (`tests/release/README.md`).

use anyhow::{Context, Result, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use meridian_tests::release::Release;
use meridian_wire::replica::{
    self, BatchItem, BatchWriter, OperationMessage, PeerMessage, RingFrame, annex,
};
use meridian_wire::v1;
use prost::Message;

use crate::release_surface::entries;

/// Replacements in the release's text, for Rust names that have changed or gone since.
const RENAMED: &[(&str, &str)] = &[
    ("program: Requests(", "program: Keys("),
    // The commands of a program have the same values in another order.
    (
        r#"Keys([Put(Put { table: TableName { full: "geo.cities", dot: 3 }, item: PutItem { key: b"key", value: Some(b"b"), expiry: Keep, context: Some(b"\x01\0"), write_id: None }, condition: None, consistency: EachQuorum, with_context: false })])"#,
        r#"Keys([Value(ValueCommand { table: TableName { full: "geo.cities", dot: 3 }, key: b"key", level: EachQuorum, action: Put { value: b"b", expiry: Keep }, condition: None, context: Some(b"\x01\0"), with_context: false, write_id: None })])"#,
    ),
    (
        r#"Keys([Delete(Delete { table: TableName { full: "geo.cities", dot: 3 }, key: b"k", context: Some(b"\x01\0"), write_id: Some(WriteId(01020304-0506-0708-090a-0b0c0d0e0f10)), consistency: All, report_existed: true })])"#,
        r#"Keys([Value(ValueCommand { table: TableName { full: "geo.cities", dot: 3 }, key: b"k", level: All, action: Delete { reports_existed: true }, context: Some(b"\x01\0"), write_id: Some(WriteId(01020304-0506-0708-090a-0b0c0d0e0f10)) })])"#,
    ),
];

/// Decodes a message; returns its `Debug` text and its new encoding.
fn recode(kind: &str, bytes: Bytes) -> Result<(String, Bytes)> {
    macro_rules! protobuf {
        ($($name:ident)*) => {
            match kind {
                $(stringify!($name) => {
                    let message = v1::$name::decode(bytes)?;
                    (format!("{message:?}"), message.encode_to_vec().into())
                })*
                _ => bail!("unknown kind of message"),
            }
        };
    }
    Ok(match kind {
        "PeerMessage" => {
            let message = PeerMessage::decode(bytes)?;
            (format!("{message:?}"), message.encode())
        }
        "Entry" => {
            let message = PeerMessage::decode(bytes)?;
            (format!("{message:?}"), message.encode_entry())
        }
        "Batch" => {
            let (mut items, mut writer) = (Vec::new(), BatchWriter::default());
            BatchItem::each(&bytes, |item| items.push(item))?;
            let messages = items.iter().map(BatchItem::decode).collect::<Result<Vec<_>, _>>()?;
            messages.iter().for_each(|message| writer.push(&message.encode_entry()));
            (format!("{messages:?}"), writer.finish())
        }
        "PeerAnnex" => {
            let span = annex::span_of(&bytes).context("no span")?;
            let failure = annex::merge_failure_of(&bytes).context("no merge failure")?;
            let encoded = annex::with_merge_failure(&annex::with_span(&[], span), &failure);
            (format!("{span:?} {failure:?}"), encoded)
        }
        "OperationMessage" => {
            let message = OperationMessage::decode(bytes).context("not an operation")?;
            (format!("{message:?}"), message.encode())
        }
        "RingFrame" => {
            let frame = RingFrame::decode(bytes);
            (format!("{frame:?}"), frame.encode())
        }
        "VoteRecord" => {
            let record = replica::decode_vote_record(&bytes)?;
            (format!("{record:?}"), replica::encode_vote_record(&record))
        }
        _ => protobuf!(
            LinkUp LinkDown LinkProfile DiscoveryEnvelope DiscoveryRequest DiscoveryResponse
            StoredMembers ReadIndexRequest ReadIndexResponse IndexCursor WaitLineRequest
            WaitLineResponse WatchReplicaRequest WatchPolled WatchFetched VnodeMark KeyRowsResponse
            BatchPartReply
        ),
    })
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split([' ', ',', '(', ')', '[', ']', '{', '}']).filter(|word| !word.is_empty())
}

fn check(line: &str) -> Result<()> {
    let [kind, encoded, meaning] = line.splitn(3, ' ').collect::<Vec<_>>()[..] else {
        bail!("malformed line");
    };
    let (decoded, again) = recode(kind, STANDARD.decode(encoded)?.into())?;
    let meaning =
        RENAMED.iter().fold(meaning.to_owned(), |text, (old, new)| text.replace(old, new));
    // Today's types may have more fields.
    let mut found = words(&decoded);
    ensure!(words(&meaning).all(|word| found.any(|it| it == word)), "is decoded as {decoded}");
    ensure!(STANDARD.encode(&again) == encoded, "is encoded as {}", STANDARD.encode(&again));
    Ok(())
}

#[test]
fn internode_messages_keep_their_bytes_and_their_meaning() {
    let failure = |line: &String| Some(format!("{line}\n{:#}\n\n", check(line).err()?));
    let failures =
        String::from_iter(entries(Release::LATEST, "messages.txt").iter().filter_map(failure));
    assert!(failures.is_empty(), "{failures}");
}
