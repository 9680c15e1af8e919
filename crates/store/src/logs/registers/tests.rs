//! Real acceptors on this memory, and power cuts.

use std::collections::BTreeMap;

use meridian_register::{
    Ballot, Encoded, Founding, Group, KeyReply, KeyRequest, KeyState, Membership, ProposerId,
    Reply, Request, Seat, Vote, Votes, answer_for_key,
};
use meridian_types::{Epoch, NodeId, WriteId};
use proptest::prelude::*;

use super::*;

const ME: NodeId = NodeId(1);
const FRESH: Incarnation = Incarnation(7);
const VNODE: VnodeRegisters =
    VnodeRegisters { keyspace: KeyspaceId(1), vnode: VnodeId(0x0203), scope: 1 };

fn row(key: &[u8]) -> RowKey {
    let key = Bytes::copy_from_slice(key);
    RowKey { keyspace: VNODE.keyspace, table: TableId(5), vnode: VNODE.vnode, key }
}

fn ballot(counter: u64) -> Ballot {
    let proposer = ProposerId { node: ME, incarnation: FRESH, call: 0 };
    Ballot { epoch: Epoch(1), counter, proposer }
}

fn vote(counter: u64) -> Vote<KeyState> {
    let value = Some(Bytes::copy_from_slice(&counter.to_be_bytes()));
    let state = KeyState::default().written(WriteId::from_bytes([1; 16]), value);
    Vote { ballot: ballot(counter), value: state }
}

fn sit(registers: &Registers) {
    let group = Group::new([(ME, registers.life())]).unwrap();
    let founding = Some(Founding { epoch: Epoch(1), acceptors: group });
    let member = Membership { founding, before: None, seat: Seat::stored(Epoch(1), false) };
    registers.change_seat(VNODE, |_| Ok((Some(member.to_bytes()), ()))).unwrap();
}

fn ask(registers: &Registers, key: &[u8], request: KeyRequest) -> KeyReply {
    let answer = |seat: Option<Bytes>, votes: Option<Bytes>| {
        answer_for_key(seat.as_ref(), votes.as_ref(), &[ME], request)
    };
    registers.answer(&row(key), VNODE.scope, answer).unwrap()
}

fn both(check: impl Fn(&Registers)) {
    check(&Registers::in_memory(&MemMetadata::new(), FRESH).unwrap());
    let dir = tempfile::tempdir().unwrap();
    let metadata = SledMetadata::open(dir.path()).unwrap();
    check(&Registers::on_sled(&metadata, FRESH).unwrap());
}

#[test]
fn an_acceptor_without_a_seat_does_not_vote() {
    both(|registers| {
        let prepare = || KeyRequest::Vote(Request::Prepare { ballot: ballot(1) });
        assert_eq!(ask(registers, b"a", prepare()), KeyReply::NotReady);
        sit(registers);
        let promised = KeyReply::Vote(Reply::Promised { ballot: ballot(1), vote: None });
        assert_eq!(ask(registers, b"a", prepare()), promised);
    });
}

#[test]
fn the_registers_of_a_vnode_are_paged_in_their_order() {
    both(|registers| {
        sit(registers);
        for key in [&b"b"[..], b"", b"a", b"ab"] {
            ask(registers, key, KeyRequest::Vote(Request::Accept(vote(1))));
        }
        let others = [
            VnodeRegisters { scope: 2, ..VNODE },
            VnodeRegisters { vnode: VnodeId(0x0204), ..VNODE },
        ];
        for other in others {
            assert_eq!(registers.page(other, None, usize::MAX).unwrap(), []);
        }
        let (mut seen, mut after): (Vec<Bytes>, Option<KeptVotes>) = (Vec::new(), None);
        loop {
            let from = after.as_ref().map(|last| (last.table, &last.key[..]));
            let page = registers.page(VNODE, from, 1).unwrap();
            let Some(one) = page.first() else { break };
            assert_eq!((page.len(), one.table), (1, TableId(5)));
            let votes = Votes { promised: Some(ballot(1)), vote: Some(vote(1)) };
            assert_eq!(Votes::from_bytes(&one.votes), Ok(votes));
            seen.push(one.key.clone());
            after = Some(one.clone());
        }
        assert_eq!(seen, [&b""[..], b"a", b"ab", b"b"]);
        assert_eq!(registers.page(VNODE, None, usize::MAX).unwrap().len(), 4);
    });
}

#[test]
fn golden_records() {
    let metadata = MemMetadata::new();
    let registers = Registers::in_memory(&metadata, FRESH).unwrap();
    sit(&registers);
    ask(&registers, b"k", KeyRequest::Vote(Request::Prepare { ballot: ballot(9) }));
    registers.answer_for_chain("layout/us", |_| Ok((Some(vec![1, 0, 0]), ()))).unwrap();
    registers.change_beginning("layout/us", |_| Ok((Some(vec![1, 0, 0]), ()))).unwrap();
    let mut records = Vec::new();
    let visit = &mut |key: &[u8], value: &[u8]| {
        records.push((hex::encode(key), hex::encode(value)));
        true
    };
    metadata.tree(REGISTERS_TREE).unwrap().visit(Bound::Unbounded, visit).unwrap();
    let expected = [
        ("00", "010000000000000007"),
        ("016c61796f75742f7573", "010000"),
        ("02000000010000020301", "010101010101010000000000000007"),
        ("03000000010000020301000000056b", "0101010901000000000000000700"),
        ("046c61796f75742f7573", "010000"),
    ];
    assert_eq!(records, expected.map(|(key, value)| (key.to_owned(), value.to_owned())));
}

#[test]
fn a_memory_keeps_its_life_and_a_lost_one_gets_another() {
    let metadata = MemMetadata::new();
    Registers::in_memory(&metadata, FRESH).unwrap();
    let later = Incarnation(8);
    let after = Registers::in_memory(&metadata.crash_clone(), later).unwrap();
    assert_eq!(after.life(), FRESH);
    assert_eq!(Registers::in_memory(&MemMetadata::new(), later).unwrap().life(), later);
}

#[test]
fn nobody_is_answered_when_the_disk_fails() {
    let metadata = MemMetadata::new();
    let registers = Registers::in_memory(&metadata, FRESH).unwrap();
    metadata.set_failing(true);
    let answered = registers.answer_for_chain("c", |_| Ok((Some(vec![1]), ())));
    assert!(matches!(answered, Err(RegisterError::Metadata(_))), "{answered:?}");
}

#[test]
fn what_is_damaged_is_an_error_and_stays() {
    let metadata = MemMetadata::new();
    let registers = Registers::in_memory(&metadata, FRESH).unwrap();
    registers.change_seat(VNODE, |_| Ok((Some(vec![99]), ()))).unwrap();
    let seat =
        |seat: Option<Bytes>| Ok((None, seat.as_ref().map(Membership::from_bytes).transpose()?));
    let read = registers.change_seat(VNODE, seat);
    assert!(matches!(read, Err(RegisterError::Damaged(_))), "{read:?}");
}

#[test]
fn what_is_answered_at_the_same_time_is_durable_for_each() {
    let metadata = MemMetadata::new();
    let registers = Registers::in_memory(&metadata, FRESH).unwrap();
    sit(&registers);
    std::thread::scope(|scope| {
        for thread in 0..4u8 {
            let (registers, metadata) = (&registers, &metadata);
            scope.spawn(move || {
                for counter in 1..60 {
                    let accept = KeyRequest::Vote(Request::Accept(vote(counter)));
                    ask(registers, &[thread], accept);
                    let after = Registers::in_memory(&metadata.crash_clone(), FRESH).unwrap();
                    let vote = Some(vote(counter));
                    let seen = KeyReply::Seen { vote, at_rest: true };
                    assert_eq!(ask(&after, &[thread], KeyRequest::Read { epoch: Epoch(1) }), seen);
                }
            });
        }
    });
}

proptest! {
    #[test]
    fn a_power_cut_takes_back_no_answer(
        asked in proptest::collection::vec((0..3u8, 1..9u64, any::<bool>()), 1..40), seed: u64,
    ) {
        let metadata = MemMetadata::new();
        let registers = Registers::in_memory(&metadata, FRESH).unwrap();
        sit(&registers);
        let mut answered = BTreeMap::new();
        for (key, counter, votes) in asked {
            let request = match votes {
                true => Request::Accept(vote(counter)),
                false => Request::Prepare { ballot: ballot(counter) },
            };
            ask(&registers, &[key], KeyRequest::Vote(request));
            let read = || KeyRequest::Read { epoch: Epoch(1) };
            answered.insert(key, ask(&registers, &[key], read()));
            for after in [metadata.crash_clone(), metadata.crash_clone_keeping(seed)] {
                let after = Registers::in_memory(&after, Incarnation(8)).unwrap();
                for (key, seen) in &answered {
                    prop_assert_eq!(&ask(&after, &[*key], read()), seen);
                }
            }
        }
    }
}
