//! Transcripts of one increment whose leader changes. Nodes 1 to 3 are in one datacenter.

use meridian_coordinator::leadership::{Ballot, Ledger, PendingGroup, Probe, Promise, Term, Vote};
use meridian_crdt::DotSet;
use meridian_service::TransactionOutcome;
use meridian_transport::Class;
use meridian_types::{Epoch, Hlc, ReadClass};

use super::*;
use crate::history::testing::{EU, KEYSPACE, LWW, TYPED, VNODE, context, dot};

const NUMBER: Key = Key { table: TYPED, number: 0, row: KeyRow::Element(0) };
const WRITE: WriteName = WriteName(2);

/// A node of another datacenter.
const REMOTE: u32 = 4;

struct Transcript {
    record: Inner,
    /// The number and the sender of the last request.
    call: u64,
    caller: u32,
}

fn request_id() -> RequestId {
    RequestId::from_bytes([1; 16])
}

fn clock(dots: &[Dot]) -> Arc<VnodeClock> {
    Arc::new(dots.iter().copied().collect::<DotSet>().into())
}

fn ballot(term: u64, leader: u32, index: u64) -> Ballot {
    Ballot { term: Term { number: term, leader: NodeId(leader) }, index }
}

fn receipt() -> Earlier {
    Earlier::Replied(TransactionOutcome::default())
}

impl Transcript {
    fn new() -> Self {
        let dcs = (1..=3).map(|node| (NodeId(node), EU)).chain([(NodeId(REMOTE), DcId(2))]);
        let record = Inner {
            latest: LatestProposals::new(dcs.collect()),
            requests: BTreeMap::from([(request_id(), WRITE)]),
            ..Inner::default()
        };
        Self { record, call: 0, caller: 0 }
    }

    fn send(&mut self, from: u32, to: u32, body: PeerBody) {
        let stream = StreamId { from: NodeId(from), to: NodeId(to), class: Class::Foreground };
        let (call, trace) = (self.call, Some(request_id()));
        self.record.saw(Micros::ZERO, stream, PeerMessage { call, trace, deadline_ms: None, body });
    }

    fn request(&mut self, from: u32, request: ReplicaRequest) {
        (self.call, self.caller) = (self.call + 1, from);
        self.send(from, from % 3 + 1, PeerBody::Request(request));
    }

    fn propose(&mut self, ballot: Ballot, increment: Option<Dot>, basis: &[Dot]) {
        let (keyspace, vnode) = (KEYSPACE, VNODE);
        let group = increment.map(|dot| {
            let row = RowKey { keyspace, table: TYPED, vnode, key: NUMBER.name() };
            let entry = Entry { dot, stamp: Hlc(1), expires: None, value: None };
            PendingGroup {
                writes: vec![(row, Delta { entry, context: context(basis) })],
                write_id: Some(WRITE.write_id()),
                table: None,
                key: NUMBER.to_bytes(),
                reply: None,
            }
        });
        let pending = Some(group.into_iter().collect());
        let vote = Vote { ballot, pending, state: Ledger::default() };
        let (basis, standing) = (clock(basis), Standing::Decisive);
        let proposal = Proposal { keyspace, vnode, epoch: Epoch(1), vote, basis, standing };
        self.request(ballot.term.leader.0, ReplicaRequest::Propose(proposal.into()));
    }

    fn acknowledge(&mut self, voter: u32) {
        self.send(voter, self.caller, PeerBody::Reply(ReplicaReply::Written(Written::default())));
    }

    fn probe(&mut self, leader: u32, needs: Option<&[Dot]>) {
        let probe = Probe::new((KEYSPACE, VNODE), ReadClass::Global, Epoch(1));
        let probe = Probe { needs: needs.map(context), ..probe };
        self.request(leader, ReplicaRequest::Probe(probe));
    }

    fn report(&mut self, voter: u32, dots: &[Dot], earlier: Option<Earlier>) {
        let promise = Some(Box::new(Promise { earlier, ..Promise::default() }));
        let reply = ProbeReply { clock: clock(dots), entries: Vec::new(), promise };
        self.send(voter, self.caller, PeerBody::Reply(ReplicaReply::Probed(reply)));
    }

    /// The dots that the checkers count for the increment, each with the nodes that reported it.
    fn applied(&self) -> Vec<(Dot, BTreeSet<u32>)> {
        let mut applied = BTreeMap::new();
        for observation in &self.record.told {
            match observation.what {
                What::Minted { write: Some(WRITE), dot, .. } => {
                    applied.insert(dot, BTreeSet::new());
                }
                What::ReplicaAcked { node, dot, .. } => {
                    applied.get_mut(&dot).unwrap().insert(node.0);
                }
                _ => {}
            }
        }
        applied.into_iter().collect()
    }
}

#[test]
fn a_receipt_replaces_a_lost_acknowledgement() {
    let (mut wire, first) = (Transcript::new(), dot(2, 1));
    // Node 1 applies the proposal, but its link to the leader is down.
    wire.propose(ballot(1, 2, 1), Some(first), &[]);
    wire.probe(3, None);
    wire.report(1, &[first], Some(receipt()));
    assert_eq!(wire.applied(), [(first, BTreeSet::from([1]))]);
}

#[test]
fn the_next_proposal_replaces_a_lost_acknowledgement() {
    let (mut wire, first) = (Transcript::new(), dot(2, 1));
    wire.propose(ballot(1, 2, 1), Some(first), &[]);
    wire.propose(ballot(9, REMOTE, 1), None, &[]);
    // Node 1 has applied the proposal and takes over. Node 3 has pulled it, without a receipt.
    wire.probe(1, None);
    wire.report(3, &[first], None);
    assert_eq!(wire.applied(), []);
    wire.propose(ballot(2, 1, 2), None, &[first]);
    assert_eq!(wire.applied(), [(first, BTreeSet::from([1, 3]))]);
}

#[test]
fn a_void_dot_in_a_clock_is_not_a_second_increment() {
    let (void, second) = (dot(3, 1), dot(2, 1));
    for is_late in [false, true] {
        let mut wire = Transcript::new();
        // Node 3 has been deposed, so both voters refuse its proposal.
        if !is_late {
            wire.propose(ballot(1, 3, 1), Some(void), &[]);
        }
        wire.propose(ballot(2, 2, 1), Some(second), &[]);
        wire.acknowledge(1);
        if is_late {
            wire.propose(ballot(1, 3, 1), Some(void), &[]);
        }
        // It releases the dot, leads another retry and spreads its clock.
        wire.propose(ballot(3, 3, 2), None, &[void, second]);
        wire.probe(3, Some(&[void, second]));
        wire.report(1, &[void, second], Some(receipt()));
        assert_eq!(wire.applied(), [(second, BTreeSet::from([1, 3]))]);
    }
}

#[test]
fn a_proposal_that_is_repeated_or_not_found_is_not_committed() {
    let first = dot(2, 1);
    for (index, repeated) in [(2, Some(first)), (1, None)] {
        let mut wire = Transcript::new();
        wire.propose(ballot(1, 2, 1), Some(first), &[]);
        wire.propose(ballot(2, 3, index), repeated, &[first]);
        assert_eq!(wire.applied(), []);
    }
}

#[test]
fn a_receipt_without_the_write_proves_nothing() {
    let mut wire = Transcript::new();
    wire.propose(ballot(1, 2, 1), Some(dot(2, 1)), &[]);
    wire.probe(3, None);
    wire.report(1, &[], Some(receipt()));
    wire.propose(ballot(2, 3, 2), None, &[]);
    wire.acknowledge(1);
    assert_eq!(wire.applied(), []);
}

#[test]
fn a_node_that_repeats_a_write_holds_it_only_if_its_store_has_it() {
    let (mut wire, first) = (Transcript::new(), dot(2, 1));
    let entry = Entry { dot: first, stamp: Hlc(1), expires: None, value: None };
    wire.record.mint(Micros::ZERO, LWW, Some(WRITE), &entry, Some(Context::default()));
    wire.record.saw_repeated(Micros::ZERO, WRITE, NodeId(1), |_, _| false);
    wire.record.saw_repeated(Micros::ZERO, WRITE, NodeId(3), |_, dot| dot == first);
    assert_eq!(wire.applied(), [(first, BTreeSet::from([3]))]);
}
