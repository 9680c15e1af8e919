//! Copies the receipts of writes from the source of a move or a rebuild.
//!
//! The copy begins after the source's first page, and the pull ends after the copy. A receipt is
//! stored before its write is acknowledged, so the copy has the receipt of every write that the
//! source had acknowledged by that page. Whatever a pull proves about rows thus holds for receipts.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_crdt::VnodeClock;
use meridian_repair::PullError;
use meridian_repair::message::{AskReceipts, PulledReceipts, RepairReply, RepairRequest};
use meridian_store::{Store, StoreError};
use meridian_transport::Class;
use meridian_types::{KeyspaceId, Millis, Mutation, NodeId, VnodeId, broken};
use meridian_wire::replica::PeerBody;

use super::AntiEntropy;
use super::pull::{PAGE_TIMEOUT_MS, reply_of, unexpected_reply};
use crate::env::Spawner;
use crate::load::Direction;

/// The receipts to copy from one peer.
pub(in crate::repair) struct ReceiptCopy {
    pub(in crate::repair) peer: NodeId,
    pub(in crate::repair) keyspace: KeyspaceId,
    /// The vnodes, each with the peer's clock whose rows are stored here.
    pub(in crate::repair) pulled: BTreeMap<VnodeId, VnodeClock>,
    pub(in crate::repair) class: Class,
    /// Whether an earlier copy has brought all that this replica needs of the peer. What the peer
    /// has lost since then is not lost here.
    pub(in crate::repair) is_repeat: bool,
}

impl AntiEntropy {
    /// Copies receipts page by page. The peer leaves out a page that this replica has already.
    pub(in crate::repair) async fn copy_receipts(
        self: &Arc<Self>,
        ReceiptCopy { peer, keyspace, pulled, class, is_repeat }: ReceiptCopy,
    ) -> Result<(), PullError> {
        if pulled.is_empty() || broken(Mutation::LeaveReceiptsBehind) {
            return Ok(());
        }
        let (vnodes, pulled) = (Vec::from_iter(pulled.keys().copied()), Arc::new(pulled));
        let mut after = Bytes::new();
        for page in 1.. {
            let ask =
                AskReceipts { keyspace, vnodes: vnodes.clone(), after: after.clone(), digest: 0 };
            let with_digest = move |store: &Store| {
                let digest = store.receipt_page(keyspace, &ask.vnodes, &ask.after)?.digest;
                Ok(AskReceipts { digest, ..ask })
            };
            let ask = self.with_store(with_digest).await?;
            let PulledReceipts { receipts, next, lost_at } =
                self.ask_receipts(peer, class, ask).await?;
            if !is_repeat {
                self.note_loss(peer, lost_at).await?;
            }
            if !receipts.is_empty() {
                let pulled = Arc::clone(&pulled);
                self.with_store(move |it| it.adopt_receipts(keyspace, &pulled, &receipts)).await?;
            }
            match next {
                None => break,
                Some(next) if next > after => after = next,
                Some(_) => return Err(PullError::NoProgress { page }),
            }
        }
        Ok(())
    }

    /// Copies the receipts of one vnode without its rows.
    pub(crate) async fn copy_receipts_of(
        self: &Arc<Self>,
        peer: NodeId,
        keyspace: KeyspaceId,
        vnode: VnodeId,
    ) -> Result<(), PullError> {
        if peer == self.env.id() {
            return Ok(());
        }
        let pulled = BTreeMap::from([(vnode, VnodeClock::default())]);
        let class = Class::Foreground;
        self.copy_receipts(ReceiptCopy { peer, keyspace, pulled, class, is_repeat: false }).await
    }

    /// A replica vouches for the writes that its own datacenter has acknowledged, so what a distant
    /// peer lacks is no reason to refuse any.
    async fn note_loss(self: &Arc<Self>, peer: NodeId, at: Millis) -> Result<(), PullError> {
        if !self.cluster.is_near(peer) || at <= self.store.receipts_lost_at() {
            return Ok(());
        }
        self.with_store(move |store| store.note_lost_receipts(at)).await
    }

    async fn ask_receipts(
        &self,
        peer: NodeId,
        class: Class,
        ask: AskReceipts,
    ) -> Result<PulledReceipts, PullError> {
        if class == Class::Background {
            self.load.await_turn(peer).await;
        }
        let body = PeerBody::Repair(RepairRequest::Receipts(ask));
        let answer = self.rpc.ask(peer, class, None, body, PAGE_TIMEOUT_MS).await;
        let RepairReply::Receipts(page) = reply_of(answer)? else { return Err(unexpected_reply()) };
        self.neighbours.page_arrived(peer);
        self.load.charge(Direction::In, peer, page.receipts.len() as u64);
        Ok(page)
    }

    async fn with_store<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Store) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, PullError> {
        self.try_off_thread(move |this| work(&this.store)).await.map_err(PullError::Store)
    }

    pub(crate) fn serve_receipts(&self, ask: &AskReceipts) -> RepairReply {
        match self.store.receipt_page(ask.keyspace, &ask.vnodes, &ask.after) {
            Ok(page) => RepairReply::Receipts(PulledReceipts {
                receipts: if page.digest == ask.digest {
                    Bytes::new()
                } else {
                    page.receipts.into()
                },
                next: page.next,
                lost_at: self.store.receipts_lost_at(),
            }),
            Err(error) => self.health.refuse_repair(&error),
        }
    }
}
