//! This node as an acceptor: for other nodes' proposers, and for its own.

use std::sync::Arc;

use meridian_register::{
    ChainRequest, FoundingRequest, RegisterReply, RegisterRequest, answer_for_key, answer_for_vnode,
};
use meridian_store::RegisterError;
use meridian_wire::replica::PeerBody;

use super::succession::RegistersOf;
use crate::node::Inner;
use crate::peer::Asker;

impl Inner {
    /// Answers another node's proposer, when what the answer rests on is durable.
    pub(crate) fn register_asked(self: &Arc<Self>, asker: Asker, request: RegisterRequest) {
        if self.is_late(asker) {
            return;
        }
        if let RegisterRequest::Chain { chain, request: ChainRequest::Tell { above } } = &request
            && let Some(reply) = self.knows_no_later(chain, *above)
        {
            return self.send_back(asker, PeerBody::RegisterReply(reply));
        }
        if let RegisterRequest::Succeed { keyspace, vnode, scope, from, to } = request {
            let of = RegistersOf { keyspace, vnode, scope };
            return self.spawn(move |inner| async move {
                let reply = inner.take_seat(of, from, to).await;
                inner.send_back(asker, PeerBody::RegisterReply(reply));
            });
        }
        let Ok(permit) = Arc::clone(&self.served.blocking).try_acquire_owned() else {
            let busy = RegisterReply::Failed("the node is overloaded".to_owned());
            return self.send_back(asker, PeerBody::RegisterReply(busy));
        };
        self.block(move |inner| {
            inner.send_back(asker, PeerBody::RegisterReply(inner.answer_as_acceptor(request)));
            drop(permit);
        });
    }

    /// This node's answer. Blocks for a sync.
    pub(crate) fn answer_as_acceptor(self: &Arc<Self>, request: RegisterRequest) -> RegisterReply {
        self.try_answer(request).unwrap_or_else(|error| {
            self.note_storage_failure(&error);
            RegisterReply::Failed(error.to_string())
        })
    }

    fn try_answer(
        self: &Arc<Self>,
        request: RegisterRequest,
    ) -> Result<RegisterReply, RegisterError> {
        let me = (self.id, self.registers.life());
        match request {
            RegisterRequest::Key { row, request, .. } if row == super::catalog::ROW => {
                super::catalog::vote(&self.registers, request).map(RegisterReply::Key)
            }
            RegisterRequest::Key { row, scope, among, request } => {
                let answer = |membership: Option<_>, votes: Option<_>| {
                    answer_for_key(membership.as_ref(), votes.as_ref(), &among, request)
                };
                self.registers.answer(&row, scope as u8, answer).map(RegisterReply::Key)
            }
            RegisterRequest::Vnode { keyspace, vnode, scope, request } => {
                let of = RegistersOf { keyspace, vnode, scope };
                let answer = |membership: Option<_>| {
                    // Under the seat's lock: whoever looks after the vnode was sealed finds every agreement.
                    let is_refused = matches!(request, FoundingRequest::Agree(_))
                        && !self.may_begin_registers(of);
                    let request = if is_refused { FoundingRequest::Look } else { request };
                    answer_for_vnode(me, membership.as_ref(), request)
                };
                self.registers.change_seat(of.kept(), answer).map(RegisterReply::Founding)
            }
            RegisterRequest::Pull { keyspace, vnode, scope, from, to, after } => {
                let of = RegistersOf { keyspace, vnode, scope };
                self.answer_to_pull(of, (from.as_ref(), &to), after)
            }
            RegisterRequest::Foundings { keyspace, vnodes } => {
                self.foundings(keyspace, &vnodes).map(RegisterReply::Foundings)
            }
            // It waits for other nodes, so it is answered where that blocks nobody.
            RegisterRequest::Succeed { .. } => Ok(RegisterReply::Failed(
                "a Paxos reconfiguration cannot be handled synchronously".to_owned(),
            )),
            RegisterRequest::Chain { chain, request } => self.answer_for_layouts(&chain, request),
            RegisterRequest::Beginning { chain, request } => {
                self.answer_about_beginning(&chain, request)
            }
        }
    }
}
