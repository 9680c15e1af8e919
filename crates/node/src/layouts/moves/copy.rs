//! One vnode on this node: what is promised of it, and what is being done with it.

use meridian_topology::Gate;
use meridian_types::{Epoch, NodeId, VnodeId};

use super::joining::{Begin, Joining};
use super::leaving::{End, Leaving};
use super::under_way::Takes;
use super::{Hands, MovesAction, Place, Report};
use crate::layouts::tenure::{Scene, Tenure};
use crate::limits::READY_AT_ONCE;

#[derive(Clone, Debug)]
pub(super) struct Copy {
    /// What is promised, as soon as it is stored.
    pub(super) tenure: Tenure,
    /// What is being stored.
    storing: Option<Tenure>,
    /// What is durable, and in force.
    pub(super) stored: Option<Tenure>,
    /// Who waits to hear that it is sealed, and for which target.
    confirm: Vec<(NodeId, Epoch)>,
    /// It may have lost something, and does not know yet what it was to the vnode.
    is_shaken: bool,
    work: Work,
}

#[derive(Clone, Debug)]
enum Work {
    None,
    Joining(Joining),
    Leaving(Leaving),
}

pub(super) enum Begun {
    Joining(Begin),
    Leaving(End),
}

impl Copy {
    /// One that the storage knows.
    pub(super) fn found(tenure: Tenure, is_shaken: bool) -> Self {
        let (storing, confirm, work) = (None, Vec::new(), Work::None);
        Self { tenure, storing, stored: Some(tenure), confirm, is_shaken, work }
    }

    /// One that the storage knows nothing of: it is new here, or the disk is.
    pub(super) fn begun(scene: Scene<'_>) -> Self {
        let is_lost = scene.ownership.held.contains(scene.me);
        let tenure = Tenure::new(Gate::after_loss(scene.ownership), is_lost);
        Self { stored: None, ..Self::found(tenure, false) }
    }

    /// Takes note of who owns the vnode by now.
    pub(super) fn learn(&mut self, scene: Scene<'_>) {
        if std::mem::take(&mut self.is_shaken) {
            self.tenure.shake(scene);
        }
        self.tenure.learn(scene);
        if !scene.ownership.contains(scene.me) {
            if !matches!(self.work, Work::Leaving(_)) {
                let counted = self.tenure.gate().complete > Epoch(0);
                self.work = Work::Leaving(Leaving::new(counted));
                self.tenure.close();
            }
            return;
        }
        let copied = match &self.work {
            Work::Leaving(leaving) if leaving.is_dropping() => return,
            // It had left, perhaps before a restart.
            _ if self.tenure.gate().fence == Gate::CLOSED.fence => {
                self.tenure.join(scene);
                false
            }
            Work::Joining(joining) => joining.is_copied(),
            Work::None | Work::Leaving(_) => scene.ownership.held.contains(scene.me),
        };
        let arrives = scene.ownership.arriving().any(|node| node == scene.me);
        match &self.work {
            Work::Joining(_) if arrives => {}
            _ if arrives => self.work = Work::Joining(Joining::new(copied)),
            _ => self.work = Work::None,
        }
    }

    pub(super) fn seal_asked(&mut self, by: NodeId, since: Epoch, scene: Scene<'_>) {
        let is_target = scene.ownership.target.is_some_and(|target| target.since == since);
        if is_target && scene.ownership.held.contains(scene.me) {
            self.tenure.seal(scene);
            self.confirm.retain(|(node, _)| *node != by);
            self.confirm.push((by, since));
        }
    }

    pub(super) fn stored(&mut self) {
        self.stored = self.storing.take().or(self.stored);
    }

    /// Stores what is new, and tells those who wait for what is stored.
    pub(super) fn keep_promises(
        &mut self,
        place: Place,
        scene: Scene<'_>,
        out: &mut Vec<MovesAction>,
    ) {
        let fence = self.stored.map_or(Epoch(0), |stored| stored.gate().fence);
        self.confirm.retain(|&(to, since)| {
            let is_sealed = fence >= since && fence != Gate::CLOSED.fence;
            if is_sealed {
                out.push(MovesAction::ConfirmSeal { to, place, since });
            }
            !is_sealed
        });
        if matches!(&self.work, Work::Leaving(leaving) if leaving.is_dropping()) {
            // What is stored now might come behind the end.
            return;
        }
        self.pull_from_itself(scene);
        if self.storing.is_none() && self.stored != Some(self.tenure) {
            self.storing = Some(self.tenure);
            out.push(MovesAction::Store { place, tenure: self.tenure });
        }
    }

    /// Where the number of replicas changes, one that stays is among those that must be sealed.
    fn pull_from_itself(&mut self, scene: Scene<'_>) {
        if !self.tenure.must_pull_from(scene).any(|node| node == scene.me) {
            return;
        }
        match self.stored.filter(|stored| stored.gate().fence == self.tenure.gate().fence) {
            Some(stored) if Some(stored.gate().fence) >= self.tenure.lacks(scene) => {
                self.tenure.pulled(scene, scene.me, stored.source());
            }
            _ => self.tenure.seal(scene),
        }
    }

    pub(super) fn joining(&mut self, change: impl FnOnce(&mut Joining)) {
        if let Work::Joining(joining) = &mut self.work {
            change(joining);
        }
    }

    pub(super) fn leaving(&mut self, change: impl FnOnce(&mut Leaving)) {
        if let Work::Leaving(leaving) = &mut self.work {
            change(leaving);
        }
    }

    pub(super) fn is_at_rest(&self) -> bool {
        matches!(self.work, Work::None) && self.stored == Some(self.tenure)
    }

    /// For how long what was begun takes up room; `None` if nothing was, or it is over.
    pub(super) fn takes(&self) -> Option<Takes> {
        match &self.work {
            Work::None => None,
            Work::Joining(joining) => joining.takes(),
            Work::Leaving(leaving) => leaving.takes_room().then_some(Takes::ToItsEnd),
        }
    }

    pub(super) fn begin(&mut self, scene: Scene<'_>, hands: &Hands<'_>) -> Option<Begun> {
        let is_closed = self.stored == Some(self.tenure) && self.storing.is_none();
        match &mut self.work {
            Work::Joining(joining) => joining.begin(scene, &self.tenure, hands).map(Begun::Joining),
            Work::Leaving(leaving) if is_closed => leaving.begin(scene, hands).map(Begun::Leaving),
            Work::None | Work::Leaving(_) => None,
        }
    }

    pub(super) fn is_uncopied(&self) -> bool {
        matches!(&self.work, Work::Joining(joining) if !joining.is_copied())
    }

    /// Adds itself to what the node says; whom it waits for.
    pub(super) fn report(
        &self,
        vnode: VnodeId,
        scene: Scene<'_>,
        serves_early: &dyn Fn(VnodeId) -> bool,
        is_up: &dyn Fn(NodeId) -> bool,
        report: &mut Report,
    ) -> Vec<NodeId> {
        match (&self.work, scene.ownership.target) {
            (Work::Leaving(leaving), _) => {
                report.leaving += 1;
                if leaving.can_drop(scene, is_up) { Vec::new() } else { leaving.waits_for(scene) }
            }
            (Work::Joining(joining), Some(target)) => {
                let waits_for: Vec<NodeId> = self.tenure.must_pull_from(scene).collect();
                let is_ready =
                    |it: Tenure| it.is_ready(scene) && (it.source().sound || serves_early(vnode));
                match () {
                    () if self.stored.is_some_and(is_ready) => {
                        if report.ready.len() < READY_AT_ONCE {
                            report.ready.push((vnode, target.since));
                        }
                    }
                    () if self.tenure.lacks(scene).is_some() && waits_for.is_empty() => {
                        report.lost += 1;
                    }
                    () if self.tenure.lacks(scene).is_none() || joining.is_copied() => {
                        report.catching_up += 1;
                    }
                    () => report.copying += 1,
                }
                if self.tenure.can_complete(scene, is_up) { Vec::new() } else { waits_for }
            }
            _ => Vec::new(),
        }
    }
}
