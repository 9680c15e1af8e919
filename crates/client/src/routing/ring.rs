//! The replicas of each token of one keyspace.

use meridian_client_wire::v1::{GetRoutesResponse, RouteRing};
use meridian_types::Partitioner;

/// A keyspace's rings, one for each datacenter that stores it.
#[derive(Default)]
pub(super) struct Rings {
    pub(super) version: String,
    /// `None` if this version of the SDK does not know the cluster's partitioner.
    partitioner: Option<Partitioner>,
    rings: Vec<RouteRing>,
}

impl Rings {
    pub(super) fn new(routes: GetRoutesResponse) -> Self {
        let GetRoutesResponse { version, partitioner, rings, .. } = routes;
        Self { version, partitioner: partitioner.parse().ok(), rings }
    }

    /// The names of a key's replicas in a datacenter, the leading one first.
    pub(super) fn replicas(&self, key: &[u8], datacenter: &str) -> impl Iterator<Item = &str> {
        let ring = self.rings.iter().find(|ring| ring.datacenter == datacenter);
        let found = ring.zip(self.partitioner).and_then(|(ring, partitioner)| {
            let width = ring.width as usize;
            let vnodes = ring.replicas.len().checked_div(width)? as u128;
            let vnode = (u128::from(partitioner.token(key).high()) * vnodes) >> 64;
            Some((ring, ring.replicas.chunks(width).nth(usize::try_from(vnode).ok()?)?))
        });
        found.into_iter().flat_map(|(ring, numbers)| {
            let name = |number: &u32| ring.nodes.get((*number as usize).checked_sub(1)?);
            numbers.iter().filter_map(name).map(String::as_str)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replicas(partitioner: &str, width: u32, replicas: &[u32], key: &str) -> Vec<String> {
        let (nodes, replicas) = (vec!["a".to_owned(), "b".to_owned()], replicas.to_vec());
        let rings = vec![RouteRing { datacenter: "us".to_owned(), nodes, width, replicas }];
        let partitioner = partitioner.to_owned();
        let rings = Rings::new(GetRoutesResponse { partitioner, rings, ..Default::default() });
        assert_eq!(rings.replicas(key.as_bytes(), "eu").count(), 0);
        rings.replicas(key.as_bytes(), "us").map(str::to_owned).collect()
    }

    #[test]
    fn the_top_bits_of_the_token_select_the_vnode() {
        // `bar` has slot 5,061 and `foo` slot 12,182 of 16,384.
        assert_eq!(replicas("slot-murmur3", 2, &[2, 1, 1, 0], "bar"), ["b", "a"]);
        assert_eq!(replicas("slot-murmur3", 2, &[2, 1, 1, 0], "foo"), ["a"]);
    }

    #[test]
    fn an_unusable_ring_names_no_replica() {
        assert!(replicas("unknown", 1, &[1], "k").is_empty());
        assert!(replicas("md5", 0, &[1], "k").is_empty());
        assert!(replicas("md5", 1, &[], "k").is_empty());
        assert!(replicas("md5", 1, &[3], "k").is_empty());
    }
}
