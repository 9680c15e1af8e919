//! Decides from the replicas' reports which entries may be collected.

use std::sync::Arc;

use meridian_crdt::typed::Horizon;
use meridian_crdt::{ConflictPolicy, Dot, DotSet, Entry, Evidence, Renewals, Row, VnodeClock};
use meridian_types::{Hlc, Millis, Mutation, broken};

use super::pass::{Collecting, Collector};
use super::peer_reports::PeerReports;
use super::typed::Reclaiming;
use crate::error::StoreError;
use crate::tables::table::Table;
use crate::vnode::locks::{Vnode, Vnodes};

/// What may be forgotten now.
pub(super) struct Judged {
    /// This replica's own is the first.
    told: Vec<Arc<Evidence>>,
    /// What all of them have.
    pub(super) agreed: VnodeClock,
    /// Whether this replica has every write in the reports.
    has_reported_writes: bool,
    stable: Hlc,
    /// A deadline up to this time is final: it has passed on every clock, and this replica has
    /// every renewal that was made before.
    pub(super) closed: Millis,
    pub(super) now: Millis,
    pub(super) max_skew_ms: u64,
    /// Whether the pass also frees the space of typed keys.
    pub(super) reclaims: bool,
    /// See [`Reclaiming::rewrites`].
    pub(super) rewrites: bool,
    /// Empty while writes are missing here.
    pub(super) horizon: Horizon,
    /// Whether this replica has retired an incarnation that the horizon still counts.
    pub(super) awaits_retirement: bool,
}

impl Judged {
    /// `None` while a report is missing, or this replica is fresh or rebuilding.
    pub(super) fn of(
        collector: &Collector<'_>,
        vnodes: &Vnodes,
        part: &Collecting<'_>,
        reclaiming: Option<Reclaiming<'_>>,
    ) -> Result<Option<Self>, StoreError> {
        let Some(heard) =
            collector.reports.heard((part.keyspace, part.vnode), part.others, part.layout)
        else {
            return Ok(None);
        };
        let promised = collector.minter.promise(part.now)?;
        let Some(own) = collector.reporter.say(vnodes, part.vnode, promised) else {
            return Ok(None);
        };
        // Who holds the vnode no more does not know what was closed since.
        let closed = own.clock.clone();
        let parted = part.parted.iter().filter(|(life, _)| !closed.dots().is_closed(*life));
        let told: Vec<_> = [Arc::new(own)].into_iter().chain(heard).collect();
        let stable = Evidence::stable_stamp(told.iter().map(|told| &**told), parted.copied());
        let stable = reclaiming.map_or(stable, |it| stable.min(Hlc::new(it.pending_since, 0)));
        let mut clocks = told.iter().map(|told| told.clock.dots());
        let first = clocks.next().cloned().unwrap_or_default();
        let agreed: VnodeClock = clocks.fold(first, |all, clock| all.intersection(clock)).into();
        let clock = vnodes.clock(part.vnode);
        let reported = Evidence::closed_until(told.iter().map(|told| &**told), &clock);
        let (now, max_skew_ms) = (part.now, part.max_skew_ms);
        // The margin on the reports covers a renewal that waited between its read and its write.
        let closed =
            reported.0.saturating_sub(max_skew_ms).min(Collecting::expired(now, max_skew_ms).0);
        let horizon = reclaiming.and_then(|it| {
            let told: Vec<&Evidence> = told.iter().map(|told| &**told).collect();
            collector.reporter.horizon(
                &vnodes.lock(part.vnode),
                (&told, &agreed),
                part.parted,
                it.reports,
            )
        });
        let horizon = horizon.unwrap_or_default();
        Ok(Some(Self {
            awaits_retirement: clock.dots().closings().ne(horizon.stable().closings()),
            has_reported_writes: told.iter().all(|told| told.clock.is_covered_by(&clock)),
            reclaims: reclaiming.is_some(),
            rewrites: reclaiming.is_some_and(|it| it.rewrites),
            horizon,
            told,
            agreed,
            stable,
            closed: Millis(closed),
            now,
            max_skew_ms,
        }))
    }

    /// Whether the reports of a pass are still valid. Call it under the vnode lock, which a full
    /// sync takes after it has discarded them.
    pub(super) fn still_holds(
        &self,
        reports: &PeerReports,
        vnode: &Vnode,
        part: &Collecting<'_>,
    ) -> bool {
        let heard = reports.heard((part.keyspace, part.vnode), part.others, part.layout);
        let is_same = heard.is_some_and(|heard| {
            let used = self.told.iter().skip(1);
            heard.len() == part.others.len()
                && heard.iter().zip(used).all(|(a, b)| Arc::ptr_eq(a, b))
        });
        is_same && vnode.is_proven()
    }

    /// Whether nothing of a table can go, whatever its rows hold. That is so on an LWW table from
    /// a crash until the ended incarnation is retired.
    pub(super) fn holds_all_of(&self, table: &Table) -> bool {
        table.policy() == ConflictPolicy::Lww
            && self.stable == Hlc::ZERO
            && !broken(Mutation::CollectByDot)
    }

    pub(super) fn is_known(&self, dot: Dot) -> bool {
        Evidence::is_known(self.told.iter().map(|told| &**told), dot)
    }

    /// Whether a row must keep its garbage, because that may supersede or renew a folded value. A
    /// replica that folded before it received a tombstone has the fold in the same report.
    pub(super) fn awaits_fold(&self, table: &Table, row: &Row) -> bool {
        table.def.options.merge.is_some() && !self.has_reported_writes
            || row.has_split_fold(&DotSet::default(), self.closed)
            || row.superseded_folds().into_iter().any(|dot| {
                let is_awaited = |entry| self.awaits_renewal(&Renewals::of(row), entry);
                !self.is_known(dot) || row.entry(dot).is_some_and(is_awaited)
            })
    }

    fn awaits_renewal(&self, row: &Renewals<'_>, entry: &Entry) -> bool {
        row.applying_to(entry).any(|renewal| !self.is_known(renewal))
    }

    pub(super) fn is_dead(
        &self,
        policy: ConflictPolicy,
        row: &Renewals<'_>,
        entry: &Entry,
    ) -> bool {
        if let Some(renewal) = entry.renewal() {
            // A renewal leaves with the last of its versions, and waits for those that are late.
            return self.is_known(entry.dot)
                && renewal.dots().all(|dot| self.is_known(dot))
                && renewed_by(row, entry).all(|version| self.is_dead(policy, row, version));
        }
        // A fold record leaves with its value.
        if let Some(value) = entry.describes_fold().and_then(|dot| row.row().entry(dot))
            && !(self.is_over(row, value) && self.is_known(value.dot))
        {
            return false;
        }
        if !self.is_over(row, entry) {
            return false;
        }
        let by_dot = || self.is_known(entry.dot);
        match policy {
            ConflictPolicy::Siblings | ConflictPolicy::Typed => {
                by_dot() || broken(Mutation::CollectAtOnce)
            }
            ConflictPolicy::Lww if broken(Mutation::CollectByDot) => by_dot(),
            ConflictPolicy::Lww => {
                // A life that begins on an empty disk does not know what was promised. Its stamps
                // are above these all the same, unless its clock is further off than clocks are.
                let settled = entry.stamp.millis().plus(2 * self.max_skew_ms) <= self.now;
                entry.stamp <= self.stable && settled
            }
        }
    }

    /// Whether the entry shows nothing to a reader by any clock of the cluster.
    fn is_over(&self, row: &Renewals<'_>, entry: &Entry) -> bool {
        entry.value.is_none()
            || row.expiry_of(entry).is_some_and(|at| at <= self.closed)
                && !self.awaits_renewal(row, entry)
    }

    /// Whether an entry of an untyped row can go once the other replicas have it. One that ends
    /// with a live value waits for that value's deadline instead.
    pub(super) fn is_spent(&self, row: &Renewals<'_>, entry: &Entry) -> bool {
        if entry.is_renewal() {
            return renewed_by(row, entry).next().is_none();
        }
        match entry.describes_fold() {
            Some(value) => row.row().entry(value).is_none(),
            None => {
                entry.value.is_none() || row.expiry_of(entry).is_some_and(|at| at <= self.closed)
            }
        }
    }
}

/// The entries to which a renewal applies.
fn renewed_by<'a>(row: &'a Renewals<'_>, renewal: &'a Entry) -> impl Iterator<Item = &'a Entry> {
    let is_renewed = |it: &&Entry| row.applying_to(it).any(|dot| dot == renewal.dot);
    row.row().entries().iter().filter(is_renewed).filter(|it| !it.is_renewal())
}
