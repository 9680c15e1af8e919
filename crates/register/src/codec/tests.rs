//! Everything comes back as it was, and its bytes do not change.

use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

fn ballot(counter: u64) -> Ballot {
    let proposer = ProposerId { node: NodeId(300), incarnation: Incarnation(7), call: 5 };
    Ballot { epoch: Epoch(2), counter, proposer }
}

fn lineage() -> Lineage {
    Lineage::new(200, vec![WriteId::from_bytes([0xaa; 16]), WriteId::from_bytes([0xbb; 16])])
}

fn group() -> Group {
    Group::new([(NodeId(1), Incarnation(3)), (NodeId(2), Incarnation(4))]).unwrap()
}

#[track_caller]
fn golden<T: Encoded + PartialEq + std::fmt::Debug>(thing: &T, expected: &str) {
    let bytes = thing.to_bytes();
    assert_eq!(hex::encode(&bytes), expected);
    assert_eq!(T::from_bytes(&bytes.into()).as_ref(), Ok(thing));
}

#[test]
fn golden_bytes_of_a_key() {
    golden(&ballot(1), "010201ac02000000000000000705");
    let state = KeyState { value: Some(Bytes::from_static(b"v")), lineage: lineage() };
    let vote = Vote { ballot: ballot(1), value: state };
    golden(
        &Votes { promised: Some(ballot(1)), vote: Some(vote.clone()) },
        "01020201ac02000000000000000705c80102aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaabbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb010176",
    );
    golden(
        &Votes { promised: Some(ballot(9)), vote: Some(vote) },
        "01030209ac020000000000000007050201ac02000000000000000705c80102aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaabbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb010176",
    );
    golden(
        &Votes::<KeyState> { promised: Some(ballot(9)), vote: None },
        "01010209ac02000000000000000705",
    );
    golden(&Votes::<KeyState>::default(), "0100");
    golden(&KeyState::default(), "01000000");
}

#[test]
fn golden_bytes_of_a_chain() {
    let decree = Decree { lineage: lineage(), acceptors: group(), value: Bytes::from_static(b"v") };
    let votes = Votes { promised: Some(ballot(1)), vote: None };
    golden(
        &ChainState { latest: Some(decree), votes },
        "0101c80102aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaabbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb020100000000000000030200000000000000040176010201ac02000000000000000705",
    );
    golden(&ChainState::default(), "010000");
}

#[test]
fn golden_bytes_of_a_seat() {
    golden(&Seat::default(), "0100");
    golden(&Seat::stored(Epoch(300), false), "0101ac02");
    golden(&Seat::stored(Epoch(300), true), "0102ac02");
    let founding = Founding { epoch: Epoch(1), acceptors: group() };
    golden(&founding, "010102010000000000000003020000000000000004");
    let seat = Seat::stored(Epoch(1), false);
    golden(
        &Membership { founding: Some(founding), before: None, seat },
        "010101010102010000000000000003020000000000000004",
    );
    golden(&Membership::default(), "010000");
}

fn ballots() -> impl Strategy<Value = Ballot> {
    (any::<[u64; 4]>(), any::<u32>()).prop_map(|([epoch, counter, incarnation, call], node)| {
        let (node, incarnation) = (NodeId(node), Incarnation(incarnation));
        let proposer = ProposerId { node, incarnation, call };
        Ballot { epoch: Epoch(epoch), counter, proposer }
    })
}

fn lineages() -> impl Strategy<Value = Lineage> {
    (any::<u64>(), vec(any::<[u8; 16]>(), 0..20)).prop_map(|(length, recent)| {
        Lineage::new(length, recent.into_iter().map(WriteId::from_bytes).collect())
    })
}

fn states() -> impl Strategy<Value = KeyState> {
    (any::<Option<Vec<u8>>>(), lineages())
        .prop_map(|(value, lineage)| KeyState { value: value.map(Into::into), lineage })
}

fn decrees() -> impl Strategy<Value = Decree> {
    let group = vec(any::<(u32, u64)>(), 1..9).prop_map(|members| {
        Group::new(members.into_iter().map(|(node, life)| (NodeId(node), Incarnation(life))))
    });
    (lineages(), group, any::<Vec<u8>>()).prop_map(|(lineage, acceptors, value)| Decree {
        lineage,
        acceptors: acceptors.unwrap(),
        value: value.into(),
    })
}

/// What an acceptor can come to remember.
fn votes<V: Clone + PartialEq + std::fmt::Debug>(
    values: impl Strategy<Value = V>,
) -> impl Strategy<Value = Votes<V>> {
    let vote = proptest::option::of((ballots(), values));
    (vote, proptest::option::of(ballots())).prop_map(|(vote, promised)| {
        let vote = vote.map(|(ballot, value)| Vote { ballot, value });
        Votes { promised: promised.max(vote.as_ref().map(|vote| vote.ballot)), vote }
    })
}

fn comes_back<T: Encoded + PartialEq + std::fmt::Debug>(thing: &T) {
    assert_eq!(T::from_bytes(&thing.to_bytes().into()).as_ref(), Ok(thing));
}

/// Bytes are refused, or the only spelling of something.
fn one_spelling<T: Encoded>(bytes: &Bytes) {
    if let Ok(read) = T::from_bytes(bytes) {
        assert_eq!(read.to_bytes(), *bytes);
    }
}

proptest! {
    #[test]
    fn everything_comes_back(
        key in votes(states()), latest in proptest::option::of(decrees()), votes in votes(decrees()),
    ) {
        comes_back(&key);
        comes_back(&ChainState { latest, votes });
    }

    #[test]
    fn damaged_bytes_are_refused_or_the_only_spelling(
        key in votes(states()), latest in decrees(), votes in votes(decrees()),
        noise: Vec<u8>, at: prop::sample::Index, bits in 1u8.., cut: bool,
    ) {
        let chain = ChainState { latest: Some(latest), votes }.to_bytes();
        for mut bytes in [key.to_bytes(), chain, noise] {
            if !bytes.is_empty() {
                let at = at.index(bytes.len());
                bytes[at] ^= bits;
                if cut {
                    bytes.truncate(at);
                }
            }
            let bytes = bytes.into();
            one_spelling::<Votes<KeyState>>(&bytes);
            one_spelling::<ChainState>(&bytes);
            one_spelling::<Membership>(&bytes);
        }
    }
}
