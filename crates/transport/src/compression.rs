//! Compresses the items of a stream as one zstd frame, so that a small write can refer to earlier ones.

use std::io::{self, Write};

use bytes::Bytes;
use meridian_wire::v1::LinkUp;
use meridian_wire::v1::link_up::Item;
use prost::Message;
use zstd::stream::raw::{self, DParameter, InBuffer, Operation, OutBuffer};
use zstd::stream::write::Encoder;

const LEVEL: i32 = 1;

/// A node has four contexts for each peer in another datacenter, so their history is only 32 KiB.
const WINDOW_LOG: u32 = 15;

/// The largest item that is accepted. Larger messages come in fragments.
pub(crate) const MAX_ITEM_BYTES: usize = 64 << 10;

/// The sending side. Its context is created with the first item.
#[derive(Default)]
pub(crate) struct Compressor(Option<Encoder<'static, Vec<u8>>>);

impl Compressor {
    pub(crate) fn compress(&mut self, item: &LinkUp) -> io::Result<LinkUp> {
        let encoder = match &mut self.0 {
            Some(encoder) => encoder,
            none => {
                let mut encoder = Encoder::new(Vec::new(), LEVEL)?;
                encoder.window_log(WINDOW_LOG)?;
                none.insert(encoder)
            }
        };
        encoder.write_all(&item.encode_to_vec())?;
        encoder.flush()?;
        Ok(LinkUp { item: Some(Item::Compressed(std::mem::take(encoder.get_mut()).into())) })
    }
}

/// The receiving side.
#[derive(Default)]
pub(crate) struct Decompressor(Option<(raw::Decoder<'static>, Vec<u8>)>);

impl Decompressor {
    /// Returns any other item unchanged, and `None` if a compressed one is malformed or too large.
    pub(crate) fn decompress(&mut self, item: LinkUp) -> Option<Item> {
        let Some(Item::Compressed(compressed)) = item.item else { return item.item };
        let (decoder, plain) = match &mut self.0 {
            Some(state) => state,
            none => {
                let mut decoder = raw::Decoder::new().ok()?;
                decoder.set_parameter(DParameter::WindowLogMax(WINDOW_LOG)).ok()?;
                none.insert((decoder, Vec::with_capacity(MAX_ITEM_BYTES + 1)))
            }
        };
        let mut input = InBuffer::around(&compressed);
        plain.clear();
        decoder.run(&mut input, &mut OutBuffer::around(plain)).ok()?;
        if input.pos() < compressed.len() || plain.len() > MAX_ITEM_BYTES {
            return None;
        }
        LinkUp::decode(Bytes::copy_from_slice(plain)).ok()?.item
    }
}

#[cfg(test)]
mod tests {
    use meridian_base::random::SplitMix64;
    use meridian_wire::link::Frame;

    use super::*;

    fn frame(length: usize) -> LinkUp {
        let mut random = SplitMix64::new(length as u64);
        let message = (0..length).map(|_| random.below(256).to_le_bytes()[0]).collect();
        LinkUp { item: Some(Item::Frame(Frame { messages: vec![message], excess: 0 })) }
    }

    #[test]
    fn each_item_decodes_at_once_and_refers_to_earlier_ones() {
        let (mut sender, mut receiver) = (Compressor::default(), Decompressor::default());
        let sizes = [500, 500, 60_000, 0, 60_000].map(|length| {
            let sent = sender.compress(&frame(length)).unwrap();
            assert_eq!(receiver.decompress(sent.clone()), frame(length).item);
            sent.encoded_len()
        });
        assert!(sizes[0] > 500 && sizes[1] < 50, "{sizes:?}");
    }

    #[test]
    fn a_long_stream_of_small_items_decodes() {
        let (mut sender, mut receiver) = (Compressor::default(), Decompressor::default());
        for item in (0..3_000).map(frame) {
            assert_eq!(receiver.decompress(sender.compress(&item).unwrap()), item.item);
        }
    }

    #[test]
    fn an_oversized_or_malformed_item_is_refused() {
        let large = Compressor::default().compress(&frame(MAX_ITEM_BYTES)).unwrap();
        let of = |bytes: &'static str| LinkUp { item: Some(Item::Compressed(bytes.into())) };
        for item in [large, of("not a zstd frame"), of("")] {
            assert_eq!(Decompressor::default().decompress(item), None);
        }
    }
}
