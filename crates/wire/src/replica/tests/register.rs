//! What is said about registers: arbitrary, and as other versions have it.

use meridian_register::{
    Ballot, ChainReply, ChainRequest, Decree, EarlyCommit, Founding, FoundingReply,
    FoundingRequest, Group, KeptRegister, KeyReply, KeyRequest, KeyState, Lineage, Membership,
    ProposerId, Reply, Scope, Seat, Vote,
};
use meridian_types::{Epoch, Incarnation, KeyspaceId, NodeId, RowKey, TableId, VnodeId, WriteId};
use proptest::option;
use proptest::prelude::*;

use super::golden::golden;
use super::strategies::{bytes, row_key, text};
use crate::replica::*;

fn ballot() -> impl Strategy<Value = Ballot> {
    any::<(u64, u64, u32, u64, u64)>().prop_map(|(epoch, counter, node, incarnation, call)| {
        let (node, incarnation) = (NodeId(node), Incarnation(incarnation));
        let proposer = ProposerId { node, incarnation, call };
        Ballot { epoch: Epoch(epoch), counter, proposer }
    })
}

fn lineage() -> impl Strategy<Value = Lineage> {
    (any::<u64>(), any::<[u8; 16]>())
        .prop_map(|(length, write)| Lineage::new(length, vec![WriteId::from_bytes(write)]))
}

fn state() -> impl Strategy<Value = KeyState> {
    (option::of(bytes()), lineage()).prop_map(|(value, lineage)| KeyState { value, lineage })
}

fn decree() -> impl Strategy<Value = Decree> {
    (lineage(), any::<u32>(), bytes()).prop_map(|(lineage, node, value)| {
        let acceptors = Group::new([(NodeId(node), Incarnation(7))]).unwrap();
        Decree { lineage, acceptors, value }
    })
}

fn vote<V: std::fmt::Debug>(value: impl Strategy<Value = V>) -> impl Strategy<Value = Vote<V>> {
    (ballot(), value).prop_map(|(ballot, value)| Vote { ballot, value })
}

fn asked<V: Clone + std::fmt::Debug + 'static>(
    value: impl Strategy<Value = V> + 'static,
) -> impl Strategy<Value = meridian_register::Request<V>> {
    prop_oneof![
        ballot().prop_map(|ballot| meridian_register::Request::Prepare { ballot }),
        vote(value).prop_map(meridian_register::Request::Accept),
    ]
}

fn answered<V: Clone + std::fmt::Debug + 'static>(
    value: impl Strategy<Value = V> + 'static,
) -> impl Strategy<Value = Reply<V>> {
    prop_oneof![
        (ballot(), option::of(vote(value)))
            .prop_map(|(ballot, vote)| Reply::Promised { ballot, vote }),
        ballot().prop_map(|ballot| Reply::Accepted { ballot }),
        (ballot(), ballot()).prop_map(|(ballot, promised)| Reply::Outbid { ballot, promised }),
    ]
}

fn founding() -> impl Strategy<Value = Founding> {
    any::<(u64, u32)>().prop_map(|(epoch, node)| {
        let acceptors = Group::new([(NodeId(node), Incarnation(7))]).unwrap();
        Founding { epoch: Epoch(epoch), acceptors }
    })
}

fn place() -> impl Strategy<Value = (TableId, Bytes)> {
    (any::<u32>(), bytes()).prop_map(|(table, key)| (TableId(table), key))
}

pub(super) fn register_request() -> impl Strategy<Value = RegisterRequest> {
    let key = prop_oneof![
        any::<u64>().prop_map(|epoch| KeyRequest::Read { epoch: Epoch(epoch) }),
        asked(state()).prop_map(KeyRequest::Vote),
    ];
    let chain = prop_oneof![
        decree().prop_map(ChainRequest::Learn),
        any::<u64>().prop_map(|above| ChainRequest::Tell { above }),
        asked(decree()).prop_map(ChainRequest::Vote),
    ];
    let scope = || prop_oneof![Just(Scope::Datacenter), Just(Scope::Cluster)];
    let beginning = || {
        prop_oneof![
            Just(FoundingRequest::Look),
            founding().prop_map(FoundingRequest::Agree),
            founding().prop_map(FoundingRequest::Begin),
        ]
    };
    prop_oneof![
        (row_key(), scope(), any::<Vec<u32>>(), key).prop_map(|(row, scope, among, request)| {
            let among = among.into_iter().map(NodeId).collect();
            RegisterRequest::Key { row, scope, among, request }
        }),
        (row_key(), scope(), founding(), asked(state())).prop_map(
            |(row, scope, founding, request)| {
                RegisterRequest::FirstBallot { row, scope, founding, request }
            }
        ),
        (row_key(), scope(), ballot(), any::<([u32; 3], [u32; 2], u64)>()).prop_map(
            |(row, scope, ballot, (among, voters, layout))| {
                let (among, voters) = (among.map(NodeId).into(), voters.map(NodeId).into());
                let layout = Epoch(layout);
                let commit = EarlyCommit { row, scope, among, ballot, voters, layout };
                RegisterRequest::EarlyCommit(Box::new(commit))
            }
        ),
        (any::<(u32, u32)>(), scope(), beginning()).prop_map(
            |((keyspace, vnode), scope, request)| {
                let (keyspace, vnode) = (KeyspaceId(keyspace), VnodeId(vnode));
                RegisterRequest::Vnode { keyspace, vnode, scope, request }
            }
        ),
        (any::<(u32, u32)>(), scope(), option::of(founding()), founding(), option::of(place()))
            .prop_map(|((keyspace, vnode), scope, from, to, after)| {
                let (keyspace, vnode) = (KeyspaceId(keyspace), VnodeId(vnode));
                match after {
                    None => RegisterRequest::Succeed { keyspace, vnode, scope, from, to },
                    after => RegisterRequest::Pull { keyspace, vnode, scope, from, to, after },
                }
            }),
        (text(), chain).prop_map(|(chain, request)| RegisterRequest::Chain { chain, request }),
        (any::<u32>(), proptest::collection::vec(any::<u32>(), 0..4)).prop_map(
            |(keyspace, vnodes)| {
                let vnodes = vnodes.into_iter().map(VnodeId).collect();
                RegisterRequest::Foundings { keyspace: KeyspaceId(keyspace), vnodes }
            }
        ),
        (text(), beginning())
            .prop_map(|(chain, request)| RegisterRequest::Beginning { chain, request }),
    ]
}

pub(super) fn register_reply() -> impl Strategy<Value = RegisterReply> {
    let key = prop_oneof![
        answered(state()).prop_map(KeyReply::Vote),
        (option::of(vote(state())), any::<bool>())
            .prop_map(|(vote, at_rest)| KeyReply::Seen { vote, at_rest }),
        any::<u64>().prop_map(|needs| KeyReply::StaleEpoch { needs: Epoch(needs) }),
        Just(KeyReply::NotReady),
    ];
    let chain = prop_oneof![
        answered(decree()).prop_map(ChainReply::Vote),
        decree().prop_map(ChainReply::Superseded),
        any::<u64>().prop_map(|version| ChainReply::Knows { version }),
        Just(ChainReply::NotNamed),
        Just(ChainReply::Contradicted),
    ];
    prop_oneof![
        key.prop_map(RegisterReply::Key),
        (any::<u64>(), option::of(founding()), any::<bool>()).prop_map(
            |(life, founding, serves)| {
                let seat =
                    if serves { Seat::stored(Epoch(life), life % 2 == 0) } else { Seat::default() };
                let membership = Membership { founding, before: None, seat };
                RegisterReply::Founding(FoundingReply { life: Incarnation(life), membership })
            }
        ),
        chain.prop_map(RegisterReply::Chain),
        (founding(), founding(), proptest::collection::vec((place(), bytes()), 0..3)).prop_map(
            |(founding, before, kept)| {
                let seat = Seat::stored(before.epoch, true);
                let membership =
                    Membership { founding: Some(founding), before: Some(before), seat };
                let kept = kept.into_iter();
                let kept = kept.map(|((table, key), votes)| KeptRegister { table, key, votes });
                RegisterReply::Pulled { membership, registers: kept.collect() }
            }
        ),
        proptest::collection::vec((any::<u32>(), any::<bool>(), founding()), 0..4).prop_map(
            |known| {
                let one = |(vnode, is_local, founding)| {
                    let scope = if is_local { Scope::Datacenter } else { Scope::Cluster };
                    (VnodeId(vnode), scope, founding)
                };
                RegisterReply::Foundings(known.into_iter().map(one).collect())
            }
        ),
        text().prop_map(RegisterReply::Failed),
    ]
}

fn a_ballot(counter: u64) -> Ballot {
    let proposer = ProposerId { node: NodeId(300), incarnation: Incarnation(7), call: 5 };
    Ballot { epoch: Epoch(2), counter, proposer }
}

fn a_vote() -> Vote<KeyState> {
    let state = KeyState::default().written(WriteId::from_bytes([0xab; 16]), Some("v".into()));
    Vote { ballot: a_ballot(1), value: state }
}

fn about_a_key(request: KeyRequest) -> PeerBody {
    let (keyspace, table, vnode) = (KeyspaceId(1), TableId(2), VnodeId(3));
    let row = RowKey { keyspace, table, vnode, key: "k".into() };
    let among = vec![NodeId(1), NodeId(300)];
    PeerBody::Register(RegisterRequest::Key { row, scope: Scope::Datacenter, among, request })
}

#[test]
fn about_keys() {
    golden(
        about_a_key(KeyRequest::Read { epoch: Epoch(2) }),
        "08ac02a201160a120a0908011002180322016b10011a0301ac021802",
    );
    let prepare = meridian_register::Request::Prepare { ballot: a_ballot(1) };
    golden(
        about_a_key(KeyRequest::Vote(prepare)),
        "08ac02a201240a120a0908011002180322016b10011a0301ac02220e010201ac02000000000000000705",
    );
    let accept = meridian_register::Request::Accept(a_vote());
    golden(
        about_a_key(KeyRequest::Vote(accept)),
        "08ac02a201390a120a0908011002180322016b10011a0301ac022a23010201ac020000000000000007050101abababababababababababababababab010176",
    );
    let answer = |reply| PeerBody::RegisterReply(RegisterReply::Key(reply));
    golden(
        answer(KeyReply::Seen { vote: Some(a_vote()), at_rest: true }),
        "08ac02aa012b0a2912270a23010201ac020000000000000007050101abababababababababababababababab0101761001",
    );
    let outbid = Reply::Outbid { ballot: a_ballot(1), promised: a_ballot(9) };
    golden(
        answer(KeyReply::Vote(outbid)),
        "08ac02aa01240a220a200a0e010201ac02000000000000000705220e010209ac02000000000000000705",
    );
    golden(answer(KeyReply::StaleEpoch { needs: Epoch(3) }), "08ac02aa01040a021803");
}

#[test]
fn about_chains() {
    let acceptors = Group::new([(NodeId(1), Incarnation(7))]).unwrap();
    let decree = Decree::first(WriteId::from_bytes([0xab; 16]), acceptors, "v".into());
    let request = ChainRequest::Learn(decree);
    golden(
        PeerBody::Register(RegisterRequest::Chain { chain: "layout/us".into(), request }),
        "08ac02a2012c12096c61796f75742f7573321f010101abababababababababababababababab010100000000000000070176",
    );
    let about =
        |request| PeerBody::Register(RegisterRequest::Chain { chain: "layout/us".into(), request });
    golden(about(ChainRequest::Tell { above: 5 }), "08ac02a2010d12096c61796f75742f75735805");
    let (chain, request) = ("layout/us".into(), FoundingRequest::Look);
    golden(
        PeerBody::Register(RegisterRequest::Beginning { chain, request }),
        "08ac02a2010d12096c61796f75742f75734200",
    );
    let answer = |reply| PeerBody::RegisterReply(RegisterReply::Chain(reply));
    golden(answer(ChainReply::Knows { version: 1 }), "08ac02aa010412021801");
    let promised = Reply::Promised { ballot: a_ballot(1), vote: None };
    golden(
        answer(ChainReply::Vote(promised)),
        "08ac02aa011612140a120a0e010201ac020000000000000007051200",
    );
    golden(
        PeerBody::RegisterReply(RegisterReply::Failed("disk".into())),
        "08ac02aa01061a046469736b",
    );
}

#[test]
fn about_the_registers_of_a_vnode() {
    let acceptors = Group::new([(NodeId(1), Incarnation(7))]).unwrap();
    let founding = Founding { epoch: Epoch(1), acceptors };
    let about = |request| {
        let (keyspace, vnode, scope) = (KeyspaceId(1), VnodeId(3), Scope::Cluster);
        PeerBody::Register(RegisterRequest::Vnode { keyspace, vnode, scope, request })
    };
    golden(about(FoundingRequest::Look), "08ac02a2010a3a060801100318024200");
    golden(
        about(FoundingRequest::Agree(founding.clone())),
        "08ac02a201163a060801100318024a0c010101010000000000000007",
    );
    let membership =
        Membership { founding: Some(founding), before: None, seat: Seat::stored(Epoch(1), false) };
    let reply = FoundingReply { life: Incarnation(7), membership };
    golden(
        PeerBody::RegisterReply(RegisterReply::Founding(reply)),
        "08ac02aa011c221a090700000000000000120f010101010101010000000000000007",
    );
}

#[test]
fn about_those_who_follow() {
    let founding = |epoch, node| {
        let acceptors = Group::new([(NodeId(node), Incarnation(7))]).unwrap();
        Founding { epoch: Epoch(epoch), acceptors }
    };
    let (keyspace, vnode, scope) = (KeyspaceId(1), VnodeId(3), Scope::Datacenter);
    let (from, to) = (Some(founding(1, 1)), founding(2, 4));
    let succeed =
        RegisterRequest::Succeed { keyspace, vnode, scope, from: from.clone(), to: to.clone() };
    golden(
        PeerBody::Register(succeed),
        "08ac02a201263a06080110031801621c0a0c010101010000000000000007120c010201040000000000000007",
    );
    let after = Some((TableId(2), Bytes::from_static(b"k")));
    let pull =
        RegisterRequest::Pull { keyspace, vnode, scope, from: from.clone(), to: to.clone(), after };
    golden(
        PeerBody::Register(pull),
        "08ac02a2012f3a060801100318016a250a1c0a0c010101010000000000000007120c0102010400000000000000071205080212016b",
    );
    let membership =
        Membership { founding: Some(to), before: from, seat: Seat::stored(Epoch(1), true) };
    let kept = KeptRegister { table: TableId(2), key: "k".into(), votes: "votes".into() };
    let reply = RegisterReply::Pulled { membership, registers: vec![kept] };
    golden(
        PeerBody::RegisterReply(reply),
        "08ac02aa012e2a2c0a1a0102010202010400000000000000070101010000000000000007120e0a05080212016b1205766f746573",
    );
}

#[test]
fn about_those_who_decide_many_vnodes() {
    let acceptors = Group::new([(NodeId(1), Incarnation(7))]).unwrap();
    let founding = Founding { epoch: Epoch(2), acceptors };
    let vnodes = vec![VnodeId(3), VnodeId(300)];
    let question = RegisterRequest::Foundings { keyspace: KeyspaceId(1), vnodes };
    golden(PeerBody::Register(question), "08ac02a2010b72070801120303ac024200");
    let known = vec![(VnodeId(300), Scope::Cluster, founding)];
    golden(
        PeerBody::RegisterReply(RegisterReply::Foundings(known)),
        "08ac02aa011732150a02ac021201021a0c010201010000000000000007",
    );
}

#[test]
fn a_request_that_does_not_fit_its_register_is_refused() {
    let PeerBody::Register(read) = about_a_key(KeyRequest::Read { epoch: Epoch(2) }) else {
        unreachable!()
    };
    let mut of_a_chain = v1::RegisterRequest::from(&read);
    of_a_chain.register = Some(v1::register_request::Register::Chain("c".into()));
    let fault = RegisterRequest::try_from(of_a_chain).unwrap_err();
    assert_eq!(fault, WireFault::Missing("ballot"));
}
