//! The optional block between an SSTable's metadata and its footer: a list of tagged properties.
//!
//! A reader may ignore any property, and the whole block, and still returns correct results. A new
//! property therefore needs no new format version.

use super::ages::BlockAges;
use super::prefix::PrefixRule;
use crate::coding::{Decoder, Malformed, put_bytes, put_varint};

const PREFIX_RULE: u64 = 1;
const BLOCK_AGES: u64 = 2;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Properties {
    /// The filter also has the prefixes of this rule.
    pub(crate) prefix_rule: Option<PrefixRule>,
    /// Without them, any block may have the newest entry.
    pub(crate) ages: Option<BlockAges>,
}

impl Properties {
    /// Empty if there is no property; the block is then left out.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        if let Some(rule) = self.prefix_rule {
            put_varint(&mut out, PREFIX_RULE);
            put_bytes(&mut out, &rule.encode());
        }
        if let Some(ages) = &self.ages {
            put_varint(&mut out, BLOCK_AGES);
            put_bytes(&mut out, &ages.encode());
        }
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let (mut decoder, mut properties) = (Decoder::new(bytes), Self::default());
        while !decoder.is_empty() {
            let (tag, value) = (decoder.varint()?, decoder.bytes()?);
            if tag == PREFIX_RULE {
                let rule = value.try_into().map_err(|_length| Malformed)?;
                properties.prefix_rule = Some(PrefixRule::decode(rule));
            } else if tag == BLOCK_AGES {
                properties.ages = Some(BlockAges::decode(value)?);
            }
        }
        Ok(properties)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn golden_bytes_and_unknown_tags() {
        let properties = Properties { prefix_rule: Some(PrefixRule::new(8, [0, 1])), ages: None };
        assert_eq!(properties.encode(), [1, 3, 8, 0, 1]);
        assert_eq!(Properties::decode(&[99, 2, 7, 7, 1, 3, 8, 0, 1]), Ok(properties));
        assert_eq!(Properties::decode(&[1, 2, 8, 0]), Err(Malformed));
        assert_eq!(Properties::decode(&[]), Ok(Properties::default()));
        let ages = BlockAges::of(&[5, 9]);
        assert_eq!(Properties { prefix_rule: None, ages }.encode(), [2, 3, 1, 4, 0]);
    }

    proptest! {
        #[test]
        fn what_decodes_survives_a_round_trip(bytes in proptest::collection::vec(0..5u8, 0..12)) {
            if let Ok(properties) = Properties::decode(&bytes) {
                prop_assert_eq!(Properties::decode(&properties.encode()), Ok(properties));
            }
        }
    }
}
