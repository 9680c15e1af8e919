//! Encodes many sets of dots that share their actors, naming each actor once.

use meridian_types::varint::{DecodeError, Reader, put_u64};

use crate::{Actor, CounterSet, DotSet};

/// An actor is written as its position in the order of first use. A new one follows in full.
#[must_use]
pub fn encode_dot_sets(sets: &[&DotSet]) -> Vec<u8> {
    let (mut out, mut known) = (Vec::new(), std::collections::BTreeMap::new());
    for set in sets {
        put_u64(&mut out, set.stored_actors().len() as u64);
        for (actor, counters) in set.stored_actors() {
            let next = known.len() as u64;
            let position = *known.entry(actor).or_insert(next);
            put_u64(&mut out, position);
            if position == next {
                actor.encode(&mut out);
            }
            counters.encode(&mut out);
        }
    }
    out
}

/// The inverse of [`encode_dot_sets`].
///
/// # Errors
/// The bytes are not exactly so many sets.
pub fn decode_dot_sets(bytes: &[u8], count: usize) -> Result<Vec<DotSet>, DecodeError> {
    let (mut reader, mut known, mut sets) = (Reader::new(bytes), Vec::new(), Vec::new());
    for _ in 0..count {
        let mut set = DotSet::default();
        for _ in 0..reader.count(2, "number of actors")? {
            let position = reader.u32("actor")? as usize;
            if position == known.len() {
                known.push(Actor::decode(&mut reader)?);
            }
            let counters = CounterSet::decode(&mut reader)?;
            if !known.get(position).is_some_and(|actor| set.push_stored(*actor, counters)) {
                return Err(reader.invalid("actor"));
            }
        }
        sets.push(set);
    }
    reader.finish().map(|()| sets)
}
