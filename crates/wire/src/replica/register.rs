//! What proposers and acceptors of registers say to each other.

use bytes::Bytes;
use meridian_register::{
    Ballot, ChainReply, ChainRequest, EarlyCommit, Encoded, Founding, FoundingReply,
    FoundingRequest, KeptRegister, KeyReply, KeyRequest, RegisterReply, RegisterRequest, Reply,
    Request, Scope, Vote,
};
use meridian_types::{Epoch, Incarnation, KeyspaceId, NodeId, RowKey, TableId, VnodeId};

use super::WireFault;
use super::parts::required;
use crate::v1;
use crate::v1::ballot_reply::Answer;
use crate::v1::chain_reply::Reply as ChainKind;
use crate::v1::key_register_reply::Reply as KeyKind;
use crate::v1::register_reply::Reply as ReplyKind;
use crate::v1::register_request::{Register, Request as Kind};

fn bytes(thing: &impl Encoded) -> Bytes {
    thing.to_bytes().into()
}

fn read<T: Encoded>(bytes: &Bytes) -> Result<T, WireFault> {
    T::from_bytes(bytes).map_err(|cause| WireFault::Damaged { field: T::NAME, cause })
}

impl<V: Encoded> From<&Request<V>> for Kind {
    fn from(request: &Request<V>) -> Self {
        match request {
            Request::Prepare { ballot } => Self::Prepare(bytes(ballot)),
            Request::Accept(vote) => Self::Accept(bytes(vote)),
        }
    }
}

impl From<&FoundingRequest> for Kind {
    fn from(request: &FoundingRequest) -> Self {
        match request {
            FoundingRequest::Look => Self::Look(v1::Nothing {}),
            FoundingRequest::Agree(founding) => Self::Agree(bytes(founding)),
            FoundingRequest::Begin(founding) => Self::Begin(bytes(founding)),
        }
    }
}

fn succession(from: Option<&Founding>, to: &Founding) -> v1::Succession {
    v1::Succession { before: from.map(bytes), next: bytes(to) }
}

fn founding_pair(it: &v1::Succession) -> Result<(Option<Founding>, Founding), WireFault> {
    Ok((it.before.as_ref().map(read).transpose()?, read(&it.next)?))
}

fn place(table: TableId, key: &Bytes) -> v1::RegisterPlace {
    v1::RegisterPlace { table: table.0, key: key.clone() }
}

fn key_register(row: &RowKey, scope: Scope, among: &[NodeId]) -> v1::KeyRegister {
    let among = among.iter().map(|node| node.0).collect();
    v1::KeyRegister { row: Some(row.into()), scope: scope as u32, among, founding: None }
}

impl From<&RegisterRequest> for v1::RegisterRequest {
    fn from(request: &RegisterRequest) -> Self {
        let (register, request) = match request {
            RegisterRequest::Key { row, scope, among, request } => {
                let request = match request {
                    KeyRequest::Read { epoch } => Kind::Read(epoch.0),
                    KeyRequest::Vote(request) => request.into(),
                };
                (Register::Key(key_register(row, *scope, among)), request)
            }
            RegisterRequest::FirstBallot { row, scope, founding, request } => {
                let founding = Some(bytes(founding));
                let key = v1::KeyRegister { founding, ..key_register(row, *scope, &[]) };
                (Register::Key(key), request.into())
            }
            RegisterRequest::EarlyCommit(commit) => {
                let EarlyCommit { row, scope, among, ballot, voters, layout } = &**commit;
                let voters = voters.iter().map(|node| node.0).collect();
                let commit = v1::EarlyCommit { ballot: bytes(ballot), voters, layout: layout.0 };
                (Register::Key(key_register(row, *scope, among)), Kind::EarlyCommit(commit))
            }
            RegisterRequest::Chain { chain, request } => {
                let request = match request {
                    ChainRequest::Learn(decree) => Kind::Learn(bytes(decree)),
                    ChainRequest::Tell { above } => Kind::Tell(*above),
                    ChainRequest::Vote(request) => request.into(),
                };
                (Register::Chain(chain.clone()), request)
            }
            RegisterRequest::Vnode { keyspace, vnode, scope, request } => {
                let (keyspace, vnode, scope) = (keyspace.0, vnode.0, *scope as u32);
                (Register::Vnode(v1::VnodeRegisters { keyspace, vnode, scope }), request.into())
            }
            RegisterRequest::Succeed { keyspace, vnode, scope, from, to } => {
                let (keyspace, vnode, scope) = (keyspace.0, vnode.0, *scope as u32);
                let request = Kind::Succeed(succession(from.as_ref(), to));
                (Register::Vnode(v1::VnodeRegisters { keyspace, vnode, scope }), request)
            }
            RegisterRequest::Pull { keyspace, vnode, scope, from, to, after } => {
                let (keyspace, vnode, scope) = (keyspace.0, vnode.0, *scope as u32);
                let after = after.as_ref().map(|(table, key)| place(*table, key));
                let succession = Some(succession(from.as_ref(), to));
                let request = Kind::Pull(v1::PullRegisters { succession, after });
                (Register::Vnode(v1::VnodeRegisters { keyspace, vnode, scope }), request)
            }
            RegisterRequest::Foundings { keyspace, vnodes } => {
                let vnodes = vnodes.iter().map(|vnode| vnode.0).collect();
                let of = v1::ManyVnodes { keyspace: keyspace.0, vnodes };
                (Register::Vnodes(of), Kind::Look(v1::Nothing {}))
            }
            RegisterRequest::Beginning { chain, request } => {
                (Register::Chain(chain.clone()), request.into())
            }
        };
        Self { register: Some(register), request: Some(request) }
    }
}

impl TryFrom<v1::RegisterRequest> for RegisterRequest {
    type Error = WireFault;

    fn try_from(asked: v1::RegisterRequest) -> Result<Self, WireFault> {
        let request = asked.request.ok_or(WireFault::Missing("request to an acceptor"))?;
        Ok(match asked.register.ok_or(WireFault::Missing("register"))? {
            Register::Key(key) => key_request(key, request)?,
            Register::Chain(chain) => match request {
                Kind::Look(_) | Kind::Agree(_) | Kind::Begin(_) => {
                    Self::Beginning { chain, request: founding_request(&request)? }
                }
                Kind::Learn(decree) => {
                    Self::Chain { chain, request: ChainRequest::Learn(read(&decree)?) }
                }
                Kind::Tell(above) => Self::Chain { chain, request: ChainRequest::Tell { above } },
                request => {
                    Self::Chain { chain, request: ChainRequest::Vote(vote_request(&request)?) }
                }
            },
            Register::Vnodes(of) => match request {
                Kind::Look(v1::Nothing {}) => Self::Foundings {
                    keyspace: KeyspaceId(of.keyspace),
                    vnodes: of.vnodes.into_iter().map(VnodeId).collect(),
                },
                _ => return Err(WireFault::Missing("multi-vnode request")),
            },
            Register::Vnode(of) => {
                let (keyspace, vnode) = (KeyspaceId(of.keyspace), VnodeId(of.vnode));
                let scope = scope(of.scope)?;
                match &request {
                    Kind::Succeed(succession) => {
                        let (from, to) = founding_pair(succession)?;
                        Self::Succeed { keyspace, vnode, scope, from, to }
                    }
                    Kind::Pull(v1::PullRegisters { succession, after }) => {
                        let missing = WireFault::Missing("Paxos reconfiguration");
                        let (from, to) = founding_pair(succession.as_ref().ok_or(missing)?)?;
                        let after = after.as_ref().map(|it| (TableId(it.table), it.key.clone()));
                        Self::Pull { keyspace, vnode, scope, from, to, after }
                    }
                    request => {
                        Self::Vnode { keyspace, vnode, scope, request: founding_request(request)? }
                    }
                }
            }
        })
    }
}

fn key_request(key: v1::KeyRegister, request: Kind) -> Result<RegisterRequest, WireFault> {
    let (row, scope) = (required(key.row, "row of a register")?, scope(key.scope)?);
    if let Some(founding) = &key.founding {
        let (founding, request) = (read(founding)?, vote_request(&request)?);
        return Ok(RegisterRequest::FirstBallot { row, scope, founding, request });
    }
    let among = key.among.into_iter().map(NodeId).collect();
    let request = match request {
        Kind::EarlyCommit(v1::EarlyCommit { ballot, voters, layout }) => {
            let (ballot, voters) = (read(&ballot)?, voters.into_iter().map(NodeId).collect());
            let commit = EarlyCommit { row, scope, among, ballot, voters, layout: Epoch(layout) };
            return Ok(RegisterRequest::EarlyCommit(Box::new(commit)));
        }
        Kind::Read(epoch) => KeyRequest::Read { epoch: Epoch(epoch) },
        request => KeyRequest::Vote(vote_request(&request)?),
    };
    Ok(RegisterRequest::Key { row, scope, among, request })
}

fn scope(number: u32) -> Result<Scope, WireFault> {
    Scope::from_number(number.into()).ok_or(WireFault::Missing("scope of a register"))
}

fn founding_request(request: &Kind) -> Result<FoundingRequest, WireFault> {
    Ok(match request {
        Kind::Look(v1::Nothing {}) => FoundingRequest::Look,
        Kind::Agree(founding) => FoundingRequest::Agree(read(founding)?),
        Kind::Begin(founding) => FoundingRequest::Begin(read(founding)?),
        _ => return Err(WireFault::Missing("Paxos bootstrap request")),
    })
}

fn vote_request<V: Encoded>(request: &Kind) -> Result<Request<V>, WireFault> {
    match request {
        Kind::Prepare(ballot) => Ok(Request::Prepare { ballot: read(ballot)? }),
        Kind::Accept(vote) => Ok(Request::Accept(read(vote)?)),
        _ => Err(WireFault::Missing("ballot")),
    }
}

impl From<&RegisterReply> for v1::RegisterReply {
    fn from(reply: &RegisterReply) -> Self {
        let kind = match reply {
            RegisterReply::Key(reply) => ReplyKind::Key(reply.into()),
            RegisterReply::Chain(reply) => ReplyKind::Chain(reply.into()),
            RegisterReply::Founding(FoundingReply { life, membership }) => {
                let (life, membership) = (life.0, bytes(membership));
                ReplyKind::Vnode(v1::FoundingReply { life, membership })
            }
            RegisterReply::Pulled { membership, registers } => {
                let kept = |it: &KeptRegister| v1::KeptRegister {
                    place: Some(place(it.table, &it.key)),
                    votes: it.votes.clone(),
                };
                let registers = registers.iter().map(kept).collect();
                ReplyKind::Pulled(v1::PulledRegisters { membership: bytes(membership), registers })
            }
            RegisterReply::Foundings(known) => ReplyKind::Foundings(v1::ManyFoundings {
                vnodes: known.iter().map(|(vnode, ..)| vnode.0).collect(),
                scopes: known.iter().map(|(_, scope, _)| *scope as u32).collect(),
                foundings: known.iter().map(|(.., founding)| bytes(founding)).collect(),
            }),
            RegisterReply::Failed(why) => ReplyKind::Failed(why.clone()),
        };
        Self { reply: Some(kind) }
    }
}

impl TryFrom<v1::RegisterReply> for RegisterReply {
    type Error = WireFault;

    fn try_from(reply: v1::RegisterReply) -> Result<Self, WireFault> {
        Ok(match reply.reply.ok_or(WireFault::Missing("answer of an acceptor"))? {
            ReplyKind::Key(reply) => Self::Key(reply.try_into()?),
            ReplyKind::Chain(reply) => Self::Chain(reply.try_into()?),
            ReplyKind::Vnode(v1::FoundingReply { life, membership }) => {
                Self::Founding(FoundingReply {
                    life: Incarnation(life),
                    membership: read(&membership)?,
                })
            }
            ReplyKind::Pulled(v1::PulledRegisters { membership, registers }) => {
                let kept = |it: v1::KeptRegister| {
                    let place = it.place.ok_or(WireFault::Missing("place of a register"))?;
                    let (table, key) = (TableId(place.table), place.key);
                    Ok::<_, WireFault>(KeptRegister { table, key, votes: it.votes })
                };
                let registers = registers.into_iter().map(kept).collect::<Result<_, _>>()?;
                Self::Pulled { membership: read(&membership)?, registers }
            }
            ReplyKind::Foundings(known) => Self::Foundings(foundings(known)?),
            ReplyKind::Failed(why) => Self::Failed(why),
        })
    }
}

fn foundings(known: v1::ManyFoundings) -> Result<Vec<(VnodeId, Scope, Founding)>, WireFault> {
    let v1::ManyFoundings { vnodes, scopes, foundings } = known;
    if scopes.len() != vnodes.len() || foundings.len() != vnodes.len() {
        let (scopes, foundings) = (scopes.len(), foundings.len());
        let why =
            format!("{scopes} scopes and {foundings} Paxos groups for {} vnodes", vnodes.len());
        return Err(WireFault::Invalid { field: "foundings", why });
    }
    let each = vnodes.into_iter().zip(scopes).zip(&foundings);
    each.map(|((vnode, of), founding)| Ok((VnodeId(vnode), scope(of)?, read(founding)?))).collect()
}

impl From<&KeyReply> for v1::KeyRegisterReply {
    fn from(reply: &KeyReply) -> Self {
        let kind = match reply {
            KeyReply::Vote(reply) => KeyKind::Ballot(reply.into()),
            KeyReply::Seen { vote, at_rest } => {
                KeyKind::Seen(v1::SeenVote { vote: vote.as_ref().map(bytes), at_rest: *at_rest })
            }
            KeyReply::StaleEpoch { needs } => KeyKind::StaleEpoch(needs.0),
            KeyReply::NotReady => KeyKind::NotReady(v1::Nothing {}),
        };
        Self { reply: Some(kind) }
    }
}

impl TryFrom<v1::KeyRegisterReply> for KeyReply {
    type Error = WireFault;

    fn try_from(reply: v1::KeyRegisterReply) -> Result<Self, WireFault> {
        Ok(match reply.reply.ok_or(WireFault::Missing("answer about a key"))? {
            KeyKind::Ballot(reply) => Self::Vote(reply.try_into()?),
            KeyKind::Seen(v1::SeenVote { vote, at_rest }) => {
                Self::Seen { vote: vote.as_ref().map(read).transpose()?, at_rest }
            }
            KeyKind::StaleEpoch(needs) => Self::StaleEpoch { needs: Epoch(needs) },
            KeyKind::NotReady(v1::Nothing {}) => Self::NotReady,
        })
    }
}

impl From<&ChainReply> for v1::ChainReply {
    fn from(reply: &ChainReply) -> Self {
        let kind = match reply {
            ChainReply::Vote(reply) => ChainKind::Ballot(reply.into()),
            ChainReply::Superseded(latest) => ChainKind::Superseded(bytes(latest)),
            ChainReply::Knows { version } => ChainKind::Knows(*version),
            ChainReply::NotNamed => ChainKind::NotNamed(v1::Nothing {}),
            ChainReply::Contradicted => ChainKind::Contradicted(v1::Nothing {}),
        };
        Self { reply: Some(kind) }
    }
}

impl TryFrom<v1::ChainReply> for ChainReply {
    type Error = WireFault;

    fn try_from(reply: v1::ChainReply) -> Result<Self, WireFault> {
        Ok(match reply.reply.ok_or(WireFault::Missing("answer about a chain"))? {
            ChainKind::Ballot(reply) => Self::Vote(reply.try_into()?),
            ChainKind::Superseded(latest) => Self::Superseded(read(&latest)?),
            ChainKind::Knows(version) => Self::Knows { version },
            ChainKind::NotNamed(v1::Nothing {}) => Self::NotNamed,
            ChainKind::Contradicted(v1::Nothing {}) => Self::Contradicted,
        })
    }
}

impl<V: Encoded> From<&Reply<V>> for v1::BallotReply {
    fn from(reply: &Reply<V>) -> Self {
        let (ballot, answer): (&Ballot, _) = match reply {
            Reply::Promised { ballot, vote } => {
                let vote = vote.as_ref().map(bytes);
                (ballot, Answer::Promised(v1::LastVote { vote }))
            }
            Reply::Accepted { ballot } => (ballot, Answer::Accepted(v1::Nothing {})),
            Reply::Outbid { ballot, promised } => (ballot, Answer::Outbid(bytes(promised))),
        };
        Self { ballot: bytes(ballot), answer: Some(answer) }
    }
}

impl<V: Encoded> TryFrom<v1::BallotReply> for Reply<V> {
    type Error = WireFault;

    fn try_from(reply: v1::BallotReply) -> Result<Self, WireFault> {
        let ballot = read(&reply.ballot)?;
        Ok(match reply.answer.ok_or(WireFault::Missing("answer to a ballot"))? {
            Answer::Promised(v1::LastVote { vote }) => {
                let vote: Option<Vote<V>> = vote.as_ref().map(read).transpose()?;
                Self::Promised { ballot, vote }
            }
            Answer::Accepted(v1::Nothing {}) => Self::Accepted { ballot },
            Answer::Outbid(promised) => Self::Outbid { ballot, promised: read(&promised)? },
        })
    }
}
