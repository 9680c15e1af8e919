//! Batches and their entries say the same as protobuf.

use meridian_coordinator::message::Written;

use super::*;

fn batch(messages: &[PeerMessage]) -> Bytes {
    let mut writer = BatchWriter::default();
    messages.iter().for_each(|message| writer.push(&message.encode_entry()));
    writer.finish()
}

fn items(frame: &Bytes) -> Vec<BatchItem> {
    let mut items = Vec::new();
    BatchItem::each(frame, |item| items.push(item)).unwrap();
    items
}

/// Replies are sent without a trace and a deadline.
fn as_sent(message: PeerMessage) -> PeerMessage {
    match message.body {
        PeerBody::Reply(_) => PeerMessage { trace: None, deadline_ms: None, ..message },
        _ => message,
    }
}

fn written(call: u64) -> PeerMessage {
    let body = PeerBody::Reply(ReplicaReply::Written(Written::default()));
    PeerMessage { call, trace: None, deadline_ms: None, body }
}

proptest! {
    #[test]
    fn offers_are_sent_packed_and_also_read_as_protobuf(write in strategies::write(), attempt in strategies::attempt()) {
        let named = PeerBody::Reply(ReplicaReply::Named(write.delta.clone()));
        // The second offer of a put is rare, and has no packed form.
        let is_packed = attempt.check != meridian_coordinator::key_fence::OrderCheck::Fence;
        let offer = PeerBody::Request(ReplicaRequest::Offer(Box::new((write, attempt))));
        for (body, is_packed) in [(offer, is_packed), (named, true)] {
            let message = PeerMessage { call: 7, trace: None, deadline_ms: None, body };
            let packed = message.encode_entry();
            prop_assert_eq!(entry::protobuf_of(&packed).is_none(), is_packed);
            let header = EntryHeader::of(&packed).unwrap().for_protobuf();
            let unpacked = Bytes::from([&header[..], &message.encode()].concat());
            prop_assert_eq!(&PeerMessage::decode(unpacked).unwrap(), &message);
            let traced = annex::with_span(&packed, (1, 2));
            prop_assert_eq!(&PeerMessage::decode(packed).unwrap(), &message);
            prop_assert_eq!(PeerMessage::decode(traced).unwrap(), message);
        }
    }

    #[test]
    fn a_catalog_mark_changes_nothing_else(message in message().prop_map(as_sent), mark in any::<u32>()) {
        let work = meridian_service::account::Work { keys: 1, bytes: 2, examined: 3 };
        for plain in [message.encode_entry(), annex::with_work(&message, work)] {
            let (header, marked) = (EntryHeader::of(&plain), with_mark(plain.clone(), mark));
            prop_assert_eq!((mark_of(&plain), mark_of(&marked)), (None, header.map(|_| mark)));
            prop_assert_eq!(EntryHeader::of(&marked), header);
            prop_assert_eq!(annex::work_of(&marked), annex::work_of(&plain));
            prop_assert_eq!(&PeerMessage::decode(marked).unwrap(), &message);
        }
    }

    #[test]
    fn a_message_survives_a_batch_and_its_translation(message in message().prop_map(as_sent)) {
        let [item] = items(&batch(std::slice::from_ref(&message))).try_into().unwrap();
        prop_assert_eq!(&item.decode().unwrap(), &message);
        prop_assert_eq!(item.into_protobuf(), message.encode());

        let entry = message.encode_entry();
        let traced = annex::with_span(&entry, (1, 2));
        prop_assert_eq!(annex::request_of(&entry), message.trace);
        prop_assert_eq!(annex::span_of(&traced), Some((1, 2)));
        let holder = meridian_service::pool::Holder(7);
        let work = meridian_service::account::Work { keys: 1, bytes: 2, examined: 3 };
        let named = annex::with_span(&annex::with_holder(&message, holder), (1, 2));
        let charged = annex::with_work(&message, work);
        prop_assert_eq!((annex::holder_of(&named), annex::work_of(&named)), (Some(holder), None));
        prop_assert_eq!((annex::holder_of(&charged), annex::work_of(&charged)), (None, Some(work)));
        prop_assert_eq!(&PeerMessage::decode(named).unwrap(), &message);
        prop_assert_eq!(&PeerMessage::decode(charged).unwrap(), &message);
        prop_assert_eq!(PeerMessage::decode(traced).unwrap(), message);
    }
}

#[test]
fn a_batch_keeps_its_bytes_and_survives_damage() {
    let write = samples::a_write("k".into(), "v".into());
    let frame = batch(&[written(300), write.clone(), written(44)]);
    let hex = hex::encode(&frame);
    assert_eq!(
        hex,
        "024e030107000000000000000111111111111111111111111111111111000102ac02016b14110301020304050607082a\
         018bcfe5680000057601abababababababababababababababab020405030001002c8002"
    );
    let decoded = Vec::from_iter(items(&frame).iter().map(|item| item.decode().unwrap()));
    assert_eq!(decoded, [write, written(44), written(300)]);
    for (at, bit) in (0..frame.len()).flat_map(|at| (0..8).map(move |bit| (at, bit))) {
        let mut damaged = frame.to_vec();
        damaged[at] ^= 1 << bit;
        crate::fuzzing::internode(&damaged);
        crate::fuzzing::internode(&damaged[..at]);
    }
}

#[test]
fn values_around_the_limit_of_packing_arrive_whole() {
    for size in (fields::MAX_PACKED_BYTES - 120..).take(130) {
        let write = samples::a_write("k".into(), vec![7; size].into());
        assert_eq!(PeerMessage::decode(write.encode_entry()).unwrap(), write);
    }
}
