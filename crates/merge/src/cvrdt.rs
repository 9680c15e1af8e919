//! The state-based data types of the `crdts` crate as merge functions.

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use ciborium::Value;
use crdts::CvRDT;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{MergeFault, MergeFn};

/// Merges states of any [`CvRDT`]: a value of the table is such a state, as [`Self::encode`] writes it.
///
/// ```
/// use crdts::{CmRDT, Orswot};
/// use meridian_merge::{MergeFn, StateMerge};
///
/// type Tags = Orswot<String, String>;
/// let merge = StateMerge::<Tags>::default();
/// let tagged = |actor: &str, tag: &str| {
///     let mut tags = Tags::new();
///     tags.apply(tags.add(tag.to_owned(), tags.read_ctx().derive_add_ctx(actor.to_owned())));
///     merge.encode(&tags).unwrap()
/// };
/// let merged = merge.merge(&[tagged("us", "red"), tagged("eu", "blue")]).unwrap();
/// assert_eq!(merge.decode(&merged).unwrap().read().val.len(), 2);
/// ```
///
/// States are CBOR with the entries of maps in order (RFC 8949, section 4.2.1), so that equal states
/// are equal bytes although most of these types hold randomly ordered maps. A *set* that is kept as a hash
/// set or in the order of arrival has no order that could be restored. So `Orswot`, `GSet`, `GCounter`, `PNCounter`
/// and `VClock` are lattices, `MVReg` is a resolver, and `Map` is neither: it does not converge.
pub struct StateMerge<T>(PhantomData<fn() -> T>);

impl<T> Default for StateMerge<T> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T> fmt::Debug for StateMerge<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "StateMerge<{}>", std::any::type_name::<T>())
    }
}

impl<T: Serialize + DeserializeOwned> StateMerge<T> {
    /// A state as a value for the table.
    ///
    /// # Errors
    /// A state that CBOR cannot hold, such as an integer of more than 64 bits.
    pub fn encode(&self, state: &T) -> Result<Bytes, MergeFault> {
        let unwritable =
            |why: String| MergeFault::NotUnderstood(format!("invalid CRDT state: {why}"));
        let mut value = Value::serialized(state).map_err(|why| unwritable(why.to_string()))?;
        sort_maps(&mut value);
        Ok(spelled(&value)?.into())
    }

    /// The state that a value of the table holds.
    ///
    /// # Errors
    /// Bytes that are no state of this type.
    pub fn decode(&self, mut value: &[u8]) -> Result<T, MergeFault> {
        let state = ciborium::from_reader(&mut value);
        let state =
            state.map_err(|why| MergeFault::NotUnderstood(format!("invalid CRDT state: {why}")))?;
        match value {
            [] => Ok(state),
            rest => Err(MergeFault::NotUnderstood(format!("{} trailing bytes", rest.len()))),
        }
    }
}

impl<T: CvRDT + Serialize + DeserializeOwned> MergeFn for StateMerge<T> {
    fn merge(&self, siblings: &[Bytes]) -> Result<Bytes, MergeFault> {
        let mut states = siblings.iter().map(|sibling| self.decode(sibling));
        let nothing = || Err(MergeFault::NotUnderstood("there is no value to merge".into()));
        let mut merged = states.next().unwrap_or_else(nothing)?;
        for state in states {
            let state = state?;
            // Two states that no correct use of the type makes, such as one dot for two values: the
            // order in which they meet would decide.
            merged.validate_merge(&state).map_err(|why| {
                MergeFault::NotUnderstood(format!("the CRDT states conflict: {why}"))
            })?;
            merged.merge(state);
        }
        self.encode(&merged)
    }
}

fn spelled(value: &Value) -> Result<Vec<u8>, MergeFault> {
    let mut bytes = Vec::new();
    match ciborium::into_writer(value, &mut bytes) {
        Ok(()) => Ok(bytes),
        Err(why) => Err(MergeFault::NotUnderstood(format!("invalid CRDT state: {why}"))),
    }
}

fn sort_maps(value: &mut Value) {
    match value {
        Value::Map(entries) => {
            for (key, value) in entries.iter_mut() {
                sort_maps(key);
                sort_maps(value);
            }
            // Writing into memory fails for no value that was serialised.
            entries.sort_by_cached_key(|(key, _)| spelled(key).unwrap_or_default());
        }
        Value::Array(items) => items.iter_mut().for_each(sort_maps),
        Value::Tag(_, inner) => sort_maps(inner),
        _ => {}
    }
}
