//! Counts and ranks without snapshot reads: from the replicas' caches, or else from all rows.

use futures::future::{Either, select};
use futures::stream::{FuturesUnordered, StreamExt};
use meridian_coordinator::count::{CountRound, Together, together};
use meridian_coordinator::message::{CountRequest, KeyCount, ReplicaReply, ReplicaRequest};
use meridian_crdt::Context;
use meridian_crdt::typed::{Element, Kind, Selected, Selection, Span, Subkey};
use meridian_service::{KeyElement, KeyOutcome, Mistyped, RequestError};
use meridian_store::Members;
use meridian_transport::Class;
use meridian_types::{Epoch, Hlc, Millis, NodeId, ReadClass};
use meridian_wire::replica::PeerBody;

use super::read::KeyReader;
use crate::api::data::many::{MAX_ANSWER_BYTES, sent_together};
use crate::env::millis;

/// How often the replicas are asked again while writes make their counts differ.
const ROUNDS: usize = 4;

impl KeyReader<'_> {
    /// Counts the elements. It reads the rows if the replicas' summaries do not converge.
    pub(super) async fn count(&self, summaries: bool) -> Result<KeyOutcome, RequestError> {
        let counted = if summaries { self.counted(None).await? } else { None };
        // A field counts once, but a replica's cache counts each of its elements.
        let counted = counted.filter(|it| it.elements.nested == 0);
        let Some(KeyCount { kind, expires, elements, .. }) = counted else {
            return self.count_rows().await;
        };
        Ok(KeyOutcome { kind, expires, count: elements.rows, ..KeyOutcome::default() })
    }

    /// Selects members by position, from the replicas' indexes or else from all rows.
    pub(super) async fn selected(
        &self,
        kind: Kind,
        selection: Selection,
        summaries: bool,
    ) -> Result<KeyOutcome, RequestError> {
        let counted = match summaries {
            true => self.counted(Some((kind, selection.clone()))).await?,
            false => None,
        };
        let (is, expires, found) = match counted {
            Some(KeyCount { kind: is, expires, selected: Some(found), .. }) => (is, expires, found),
            _ => self.selected_of_rows(kind, &selection).await?,
        };
        if is.is_some_and(|is| is != kind) {
            return Err(Mistyped::OtherKind.into());
        }
        let element = |element| KeyElement { field: None, element, stamp: Hlc::ZERO };
        let elements = found.members.into_iter().map(element).collect();
        Ok(KeyOutcome { kind: is, expires, elements, count: found.count, next: None })
    }

    async fn selected_of_rows(
        &self,
        kind: Kind,
        selection: &Selection,
    ) -> Result<(Option<Kind>, Option<Millis>, Selected), RequestError> {
        let most = self.reads.env.options().limits.page_rows;
        let (mut members, mut named, mut bytes) = (Members::default(), None, 0);
        let mut page = self.page(None, most).await?;
        loop {
            if page.kind.is_some_and(|is| is != kind) {
                break;
            }
            for element in std::mem::take(&mut page.elements) {
                bytes += element.bytes();
                let KeyElement { element, .. } = element;
                members.add(&element);
                if let (Span::Member(wanted), Element::Member(name) | Element::Scored(name, _)) =
                    (&selection.span, &element)
                    && name == wanted
                {
                    named = Some(element);
                }
            }
            if bytes > MAX_ANSWER_BYTES {
                return Err(RequestError::AnswerFull { limit: MAX_ANSWER_BYTES });
            }
            let Some(next) = page.next.take() else { break };
            page = self.page(Some(next), most).await?;
        }
        Ok((page.kind, page.expires, members.select(selection, named.as_ref())))
    }

    async fn counted(
        &self,
        select: Option<(Kind, Selection)>,
    ) -> Result<Option<KeyCount>, RequestError> {
        let (reads, table, level) = (self.reads, &self.table, self.level);
        let head = reads.store.row_key(&table.def, self.name_of(&Subkey::head(None)));
        let class = ReadClass::of(level);
        let mut request = CountRequest { head, class, epoch: Epoch(0), seen: None, select };
        let mut held = None;
        for _ in 0..ROUNDS {
            let round = CountRound::start(&reads.read_coordinator.plan_read(
                table,
                request.head.vnode,
                level,
            )?);
            let counts = sent_together(self.run_round(round, &request)).await;
            let Some(counts) = counts else { return Ok(None) };
            // The replicas now have every write behind the held count.
            if held.is_some() {
                return Ok(held);
            }
            let wanted: Context = match together(&counts) {
                None => return Ok(None),
                Some(Together::Same(count)) => {
                    // A replica may have had no memory for the index.
                    let selects = counts.iter().find(|count| count.selected.is_some());
                    return Ok(Some(selects.unwrap_or(count).clone()));
                }
                Some(Together::Newest(count)) => {
                    held = Some(count.clone());
                    count.clock.to_context()
                }
                Some(Together::Apart(all)) => all,
            };
            request.seen = Some(wanted);
        }
        Ok(None)
    }

    /// The counts of the level's replicas, or `None` if too few of them answer.
    async fn run_round(
        &self,
        mut round: CountRound,
        request: &CountRequest,
    ) -> Option<Vec<KeyCount>> {
        let reads = self.reads;
        let mut hedge =
            reads.read_coordinator.schedule_hedge(reads.env.now()).map(|at| reads.env.sleep(at));
        let mut asked = FuturesUnordered::new();
        while round.is_pending() {
            for (node, epoch) in round.take_requests() {
                let request = CountRequest { epoch, ..request.clone() };
                asked.push(async move { (node, self.count_at(node, request).await) });
            }
            let answer = match &mut hedge {
                None => Some(asked.next().await?),
                Some(timer) => match select(asked.next(), timer).await {
                    Either::Left((answer, _)) => Some(answer?),
                    Either::Right(_) => None,
                },
            };
            if let Some((from, count)) = answer {
                round.answered(from, count);
                continue;
            }
            hedge = None;
            if reads.read_coordinator.may_hedge(round.awaited(), reads.env.now()) {
                round.hedge();
            }
        }
        round.finish()
    }

    async fn count_at(&self, node: NodeId, request: CountRequest) -> Option<KeyCount> {
        let reads = self.reads;
        if node == reads.env.id() {
            return reads.replica.count_here(request).await.ok();
        }
        let left = self.budget.left(reads.env.now());
        let body = PeerBody::Request(ReplicaRequest::Count(request));
        let timeout = millis(left.timeout);
        match reads.rpc.ask(node, Class::Foreground, Some(left.id), body, timeout).await {
            Ok(PeerBody::Reply(ReplicaReply::Counted(count))) => Some(count),
            _ => None,
        }
    }
}
