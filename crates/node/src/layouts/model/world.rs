//! One state of the searched world, and everything that may happen next in it.

use meridian_topology::{Admission, Gate, Ownership, Reach};
use meridian_types::Epoch;

use super::epochs::{Epochs, NODES, Nodes, bit, id};
use super::{Rule, Scenario};
use crate::layouts::tenure::{Scene, Tenure, may_drop_without, may_move_without};

/// The most epochs of a scenario: each target may be set and reached.
const EPOCHS: usize = 8;

/// One vnode on a few replicas, and one value `w` of one of its rows. Rows are joins, so other values
/// change nothing about this one.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct World {
    /// What the register has decided, in order. Coordinators may know any of it.
    pub(super) epochs: [u8; EPOCHS],
    /// The present one.
    pub(super) now: u8,
    pub(super) replicas: [Replica; NODES],
    /// Who has said that it is ready for the present target. It stays said whatever happens to them.
    ready: Nodes,
    /// A request under way.
    pub(super) request: Option<Request>,
    /// A write of `w` was acknowledged, or a read has shown it.
    pub(super) observed: bool,
    /// How many targets of the scenario were set.
    aims: u8,
    /// How many disks were lost.
    losses: u8,
    /// The oldest of the epochs that anybody may plan by, and the one in which the vnode got another number
    /// of replicas last.
    pub(super) oldest: u8,
    resized: u8,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Replica {
    pub(super) tenure: Tenure,
    /// Whether it has `w`.
    pub(super) has: bool,
    /// It never comes back.
    pub(super) gone: bool,
    /// Its disk was lost, and it is not rebuilt yet.
    wiped: bool,
    /// The vnode has left it, and its copy waits to be dropped.
    leaves: bool,
    /// Who has pulled the copy that it leaves. Of one that lost something: from whom it has pulled.
    others: Nodes,
    /// Of one that lost something: which of these had not.
    sound: Nodes,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Request {
    pub(super) plan: Plan,
    pub(super) answers: Nodes,
}

/// Whom a coordinator asks, by one of the epochs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Plan {
    By(u8, Reach),
    /// Only those that the vnode still moves to: no plan does that, but where a rule is left out.
    Target(u8),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The register sets the scenario's next target.
    Aim,
    /// The register decides that the vnode has moved.
    Move,
    Seal(usize),
    /// A whole pull, of what its first page showed.
    Pull {
        by: usize,
        from: usize,
    },
    /// A replica learns that the vnode has left it.
    Close(usize),
    /// An owner pulls what is left there.
    TakeOver {
        by: usize,
        from: usize,
    },
    Drop(usize),
    /// A replica that has left learns that it is an owner again.
    Join(usize),
    LoseDisk(usize),
    /// A crash takes back a promise.
    Unseal(usize),
    /// A replica takes `w`: as a write, or as the repair that a read waits for.
    Store {
        by: usize,
        plan: Plan,
    },
    /// A read begins, after `w` was observed.
    Read(Plan),
}

/// What must never happen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Violation {
    /// A quorum read does not show what was acknowledged, or shown, before it began.
    WentBack,
    /// A copy was dropped, and no majority of the owners has what was in it.
    Vanished,
    /// An owner refuses those that know everything.
    Stuck,
}

/// What a world runs in.
pub(super) struct Laws<'a> {
    pub(super) scenario: &'a Scenario,
    pub(super) broken: Option<Rule>,
    pub(super) epochs: Epochs,
}

impl Laws<'_> {
    pub(super) fn lacks(&self, rule: Rule) -> bool {
        self.broken == Some(rule)
    }

    pub(super) fn is_remote(&self, node: usize) -> bool {
        self.scenario.remote & bit(node) != 0
    }
}

impl World {
    pub(super) fn new(laws: &mut Laws<'_>) -> Self {
        let held = laws.scenario.held;
        let mut replicas = [Replica::default(); NODES];
        for replica in (0..NODES).filter(|&node| (held | laws.scenario.remote) & bit(node) != 0) {
            let gate = Gate { fence: Epoch(0), complete: Epoch(1) };
            replicas[replica].tenure = Tenure::new(gate, false);
        }
        Self {
            epochs: [laws.epochs.first(held); EPOCHS],
            now: 0,
            replicas,
            ready: 0,
            request: None,
            observed: false,
            aims: 0,
            losses: 0,
            oldest: 0,
            resized: 0,
        }
    }

    /// Everything that may happen next.
    pub(super) fn steps(&self, laws: &Laws<'_>) -> Vec<Step> {
        let ownership = self.ownership(laws);
        let mut steps = vec![Step::Aim, Step::Move];
        for node in (0..NODES).filter(|&node| !laws.is_remote(node)) {
            steps.extend([Step::Seal(node), Step::LoseDisk(node)]);
            if laws.scenario.drops {
                steps.extend([Step::Close(node), Step::Drop(node), Step::Join(node)]);
                steps.extend((0..NODES).map(|by| Step::TakeOver { by, from: node }));
            }
            if laws.lacks(Rule::KeepSeals) {
                steps.push(Step::Unseal(node));
            }
            if ownership.contains(id(node)) {
                steps.extend((0..NODES).map(|from| Step::Pull { by: node, from }));
            }
        }
        let plans = match self.request {
            Some(request) => vec![request.plan],
            None => self.plans(laws),
        };
        for plan in plans {
            if !self.observed {
                steps.extend((0..NODES).map(|by| Step::Store { by, plan }));
            } else if self.request.is_none() {
                steps.push(Step::Read(plan));
            }
        }
        steps
    }

    /// The world after a step; `None` if it cannot happen, or changes nothing.
    pub(super) fn after(&self, step: Step, laws: &mut Laws<'_>) -> Result<Option<Self>, Violation> {
        let mut next = *self;
        let is_possible = match step {
            Step::Aim => next.aim(laws),
            Step::Move => next.move_vnode(laws),
            Step::Pull { by, from } => next.pull(by, from, laws),
            Step::Store { by, plan } => next.store(by, plan, laws),
            Step::Read(plan) => {
                next.request = Some(Request { plan, answers: 0 });
                true
            }
            Step::Drop(node) => next.drop_copy(node, laws)?,
            Step::TakeOver { by, from } => next.take_over(by, from, laws),
            Step::LoseDisk(node) => next.lose_disk(node, laws),
            Step::Seal(node) | Step::Close(node) | Step::Join(node) | Step::Unseal(node) => {
                next.change_gate(step, node, laws);
                true
            }
        };
        if !is_possible || next == *self {
            return Ok(None);
        }
        next.hasten(laws);
        match next.request {
            Some(read) if next.observed && next.is_enough(read, laws) => Err(Violation::WentBack),
            _ if next.is_stuck(laws) => Err(Violation::Stuck),
            _ => Ok(Some(next)),
        }
    }

    /// What can only make it more likely that a read misses `w` is done at once: whatever can happen
    /// when it is done later can happen all the same.
    fn hasten(&mut self, laws: &Laws<'_>) {
        loop {
            let before = *self;
            for from in (0..NODES).filter(|&from| !before.replicas[from].has) {
                for by in 0..NODES {
                    if !laws.is_remote(by) {
                        self.pull(by, from, laws);
                    }
                    self.take_over(by, from, laws);
                }
            }
            if let Some(mut read) = self.request.filter(|_| self.observed) {
                for node in (0..NODES).filter(|&node| !self.replicas[node].has) {
                    if self.answers(node, read.plan, laws) {
                        read.answers |= bit(node);
                    }
                }
                self.request = Some(read);
            }
            if *self == before {
                return;
            }
        }
    }

    pub(super) fn epoch_now(&self) -> u8 {
        self.epochs[usize::from(self.now)]
    }

    pub(super) fn ownership<'a>(&self, laws: &'a Laws<'_>) -> Ownership<'a> {
        laws.epochs.ownership(self.epoch_now())
    }

    fn scene<'a>(&self, node: usize, laws: &'a Laws<'_>) -> Scene<'a> {
        let gone = laws.epochs.gone(self.epoch_now());
        Scene { me: id(node), ownership: self.ownership(laws), gone }
    }

    /// Whether an owner refuses requests by the newest epoch.
    fn is_stuck(&self, laws: &Laws<'_>) -> bool {
        let ownership = self.ownership(laws);
        let epoch = match ownership.target {
            None if laws.lacks(Rule::SayWhatWasGivenUp) => ownership.held.since,
            _ => ownership.epoch(Reach::Both),
        };
        (0..NODES).any(|node| {
            let Replica { tenure, leaves, gone, .. } = self.replicas[node];
            let is_owner = ownership.contains(id(node)) && !leaves && !gone;
            is_owner && tenure.gate().admit(epoch) != Admission::Accept
        })
    }

    fn decide(&mut self, epoch: u8, laws: &Laws<'_>) {
        let before = self.ownership(laws).target.map(|target| target.since);
        self.now += 1;
        self.epochs[usize::from(self.now)] = epoch;
        let is_same = self.ownership(laws).target.map(|target| target.since) == before;
        if !is_same && !laws.lacks(Rule::NameTheTarget) {
            self.ready = 0;
        }
        for node in 0..NODES {
            let scene = self.scene(node, laws);
            let replica = &mut self.replicas[node];
            replica.tenure.learn(scene);
            if !replica.leaves {
                (replica.others, replica.sound) = (0, 0);
            }
            if scene.ownership.contains(id(node)) && replica.tenure.is_ready(scene) {
                self.ready |= bit(node);
            }
        }
    }

    fn aim(&mut self, laws: &mut Laws<'_>) -> bool {
        let Some(&target) = laws.scenario.targets.get(usize::from(self.aims)) else { return false };
        let gone = if self.aims == 0 { laws.scenario.gone } else { 0 };
        let Some(next) = laws.epochs.aim(self.epoch_now(), target, gone) else { return false };
        self.aims += 1;
        let before = *self;
        self.decide(next, laws);
        if target == 0 || self.ownership(laws).is_resized() {
            self.note_resizing(&before, laws);
        }
        if target == 0 {
            self.resized = self.now;
        }
        if laws.scenario.is_gone && !laws.lacks(Rule::GoneIsGone) {
            for node in (0..NODES).filter(|&node| gone & bit(node) != 0) {
                self.replicas[node] = Replica { gone: true, ..Replica::default() };
            }
            // No request waits for as long as it takes to call a node gone.
            self.give_up_request();
        }
        true
    }

    fn give_up_request(&mut self) {
        if let Some(request) = &mut self.request {
            request.answers = 0;
        }
    }

    /// In several datacenters everybody must know of the last change of the number of replicas before the
    /// next one: nobody plans as before it any more, and no request is left from then. And the replicas must
    /// have compared what they have since.
    fn note_resizing(&mut self, before: &Self, laws: &Laws<'_>) {
        if laws.scenario.remote == 0 || self.resized == 0 {
            return;
        }
        if !laws.lacks(Rule::KnowBeforeResizing) {
            self.oldest = self.resized;
            let plans = self.plans(laws);
            self.request = self.request.filter(|request| plans.contains(&request.plan));
            let owners = |node: &usize| {
                before.ownership(laws).held.contains(id(*node)) || laws.is_remote(*node)
            };
            let owners: Vec<usize> = (0..NODES).filter(owners).collect();
            if owners.iter().any(|&node| self.replicas[node].has) {
                owners.into_iter().for_each(|node| self.replicas[node].has = true);
            }
        }
    }

    fn move_vnode(&mut self, laws: &mut Laws<'_>) -> bool {
        let ownership = self.ownership(laws);
        let Some(target) = ownership.target else { return false };
        let is_ready = |node: meridian_types::NodeId| self.ready >> node.0 & 1 == 1;
        let unready = Vec::from_iter(ownership.arriving().filter(|&node| !is_ready(node)));
        let may = may_move_without(ownership, &unready)
            || laws.lacks(Rule::MoveWhenAllAreReady) && 2 * unready.len() < target.nodes.len()
            || laws.lacks(Rule::MoveWhenReady);
        if may {
            let is_resized = ownership.is_resized();
            let next = laws.epochs.moved(self.epoch_now());
            self.decide(next, laws);
            if is_resized {
                self.resized = self.now;
            }
        }
        may
    }

    fn pull(&mut self, by: usize, from: usize, laws: &Laws<'_>) -> bool {
        let scene = self.scene(by, laws);
        let ownership = scene.ownership;
        let (source, before) = (self.replicas[from], self.replicas[by]);
        let is_source = ownership.contains(id(from)) || laws.is_remote(from);
        if !ownership.contains(id(by)) || !is_source || source.gone || before.gone {
            return false;
        }
        let replica = &mut self.replicas[by];
        let mut said = source.tenure.source();
        let resizes = ownership.is_resized() && laws.lacks(Rule::SealToResize);
        if laws.lacks(Rule::PullFromSealed) || resizes {
            said.gate.fence = Epoch(u64::MAX - 1);
        }
        said.sound |= laws.lacks(Rule::PullFromSound);
        let has_pulled = replica.tenure.lacks(scene).is_none();
        if !replica.tenure.source().sound && has_pulled {
            replica.make_good(scene, by, from, source, laws);
        } else {
            replica.tenure.pulled(scene, id(from), said);
            if *replica != before
                && (laws.lacks(Rule::PullFromAll) || laws.lacks(Rule::SealMajority))
            {
                for &other in ownership.held.nodes {
                    replica.tenure.pulled(scene, other, said);
                }
            }
            let is_heir = replica.tenure.source().sound != before.tenure.source().sound;
            if is_heir && before.tenure.source().sound && laws.lacks(Rule::DoubtTheHeir) {
                replica.tenure = Tenure::new(replica.tenure.gate(), false);
            }
        }
        if *replica == before {
            return false;
        }
        replica.has |= source.has;
        let is_rebuilt = replica.wiped && replica.tenure.source().sound;
        replica.wiped &= !is_rebuilt;
        let is_ready = replica.tenure.is_ready(scene);
        self.ready |= if is_ready { bit(by) } else { 0 };
        if is_rebuilt {
            // No request waits for as long as a replica takes to be rebuilt.
            self.give_up_request();
        }
        true
    }

    fn change_gate(&mut self, step: Step, node: usize, laws: &Laws<'_>) {
        let scene = self.scene(node, laws);
        let (ownership, me) = (scene.ownership, id(node));
        let replica = &mut self.replicas[node];
        match step {
            _ if replica.gone => {}
            Step::Seal(_) if ownership.held.contains(me) => replica.tenure.seal(scene),
            Step::Unseal(_) => {
                let gate = Gate { fence: Epoch(0), ..replica.tenure.gate() };
                replica.tenure = Tenure::new(gate, !replica.tenure.source().sound);
                replica.tenure.learn(scene);
            }
            Step::Close(_)
                if !ownership.contains(me)
                    && !replica.leaves
                    && replica.tenure.gate().complete > Epoch(0) =>
            {
                (replica.leaves, replica.others) = (true, 0);
                if !laws.lacks(Rule::CloseBeforeDrop) {
                    replica.tenure.close();
                }
            }
            Step::Join(_) if ownership.contains(me) && replica.leaves => {
                (replica.leaves, replica.others) = (false, 0);
                replica.tenure.join(scene);
            }
            _ => {}
        }
    }

    /// Who must have what was left here: those who hold the vnode, or those elsewhere if nobody does.
    fn is_owner(&self, node: usize, laws: &Laws<'_>) -> bool {
        let held = self.ownership(laws).held;
        held.contains(id(node)) || held.nodes.is_empty() && laws.is_remote(node)
    }

    fn take_over(&mut self, by: usize, from: usize, laws: &Laws<'_>) -> bool {
        let is_owner = self.is_owner(by, laws);
        let left = &mut self.replicas[from];
        if !(is_owner && left.leaves) || left.others & bit(by) != 0 {
            return false;
        }
        left.others |= bit(by);
        let has = left.has;
        self.replicas[by].has |= has;
        true
    }

    fn drop_copy(&mut self, node: usize, laws: &Laws<'_>) -> Result<bool, Violation> {
        let (ownership, copy) = (self.ownership(laws), self.replicas[node]);
        let owners = || (0..NODES).filter(|&owner| self.is_owner(owner, laws));
        let is_left = !ownership.contains(id(node)) && copy.leaves;
        let is_pulled = may_drop_without(
            ownership,
            owners().filter(|owner| copy.others & bit(*owner) == 0).count(),
        );
        if !is_left || !is_pulled && !laws.lacks(Rule::PullBeforeDrop) {
            return Ok(false);
        }
        if copy.has
            && !may_drop_without(
                ownership,
                owners().filter(|owner| !self.replicas[*owner].has).count(),
            )
        {
            return Err(Violation::Vanished);
        }
        let tenure = Tenure::new(Gate::of_stranger(Epoch(1 + u64::from(self.now))), false);
        self.replicas[node] = Replica { tenure, ..Replica::default() };
        Ok(true)
    }

    fn lose_disk(&mut self, node: usize, laws: &Laws<'_>) -> bool {
        let ownership = self.ownership(laws);
        if self.losses == laws.scenario.losses || !ownership.contains(id(node)) {
            return false;
        }
        self.losses += 1;
        let gate = match laws.lacks(Rule::LearnBeforeServing) {
            true => Gate::default(),
            false => Gate::after_loss(ownership),
        };
        let is_lost = !laws.lacks(Rule::RememberLoss) || ownership.held.contains(id(node));
        let mut tenure = Tenure::new(gate, is_lost);
        tenure.learn(self.scene(node, laws));
        self.replicas[node] = Replica { tenure, wiped: true, ..Replica::default() };
        // No request waits for as long as a disk takes to be replaced.
        if let Some(request) = &mut self.request {
            request.answers &= !bit(node);
        }
        true
    }
}

impl Replica {
    /// Stands in for rule 10: sound again after pulls from all others, or from a majority that never lost
    /// anything where nothing but that is promised.
    fn make_good(
        &mut self,
        scene: Scene<'_>,
        me: usize,
        from: usize,
        source: Self,
        laws: &Laws<'_>,
    ) {
        let held = scene.ownership.held;
        if from == me || !(held.contains(id(from)) || laws.is_remote(from)) {
            return;
        }
        self.others |= bit(from);
        if source.tenure.source().sound && source.tenure.gate().complete > Epoch(0) {
            self.sound |= bit(from);
        }
        let is_other = |node: usize| {
            let is_there = held.contains(id(node)) && !scene.gone.contains(&id(node));
            node != me && (is_there || laws.is_remote(node))
        };
        let is_all = (0..NODES).all(|node| !is_other(node) || self.others & bit(node) != 0);
        let sound = held.nodes.iter().filter(|node| self.sound >> node.0 & 1 == 1).count();
        if is_all || 2 * sound > held.nodes.len() && laws.scenario.remote == 0 {
            self.tenure.made_good(scene);
            (self.others, self.sound) = (0, 0);
        }
    }
}
