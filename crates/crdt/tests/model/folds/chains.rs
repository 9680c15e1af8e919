//! Clients that pass each put's shortened context to the next, on one key and through any replica.

use meridian_crdt::Shortening;

use super::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Variant {
    Siblings,
    ProvisionalFolds,
    AllFolds,
    /// Also covers what only the answering replica is known to have removed.
    Unconfirmed,
}

/// What a background task waits for; see `RowVersion::shortening`.
enum Task {
    Put(Context),
    Folds(Context, DotSet),
    Clock(Shortening, Arc<VnodeClock>),
    Done(Shortening),
}

#[derive(Default)]
struct Client {
    context: Context,
    /// The context without any shortening.
    exact: Context,
    /// The numbers that it has read or written.
    seen: Numbers,
    /// With the replica that runs it.
    task: Option<(usize, Task)>,
}

impl Client {
    fn read(world: &World, at: usize) -> Self {
        let context = world.context(at);
        Self { exact: context.clone(), context, seen: world.read(at, 0), task: None }
    }

    /// Returns whether the result of a task has changed the context.
    fn put(&mut self, world: &mut World, at: usize, number: u16) -> bool {
        let dot = world.next_dot(at);
        world.write(at, Some(number.to_be_bytes().to_vec().into()), None, self.context.clone());
        self.context.insert(dot);
        self.exact.insert(dot);
        self.seen.insert(number);
        world.replicas[at].close_gaps(&mut self.context);
        let before = self.context.clone();
        if let Some((_, Task::Done(shortening))) = &self.task {
            shortening.apply(&world.replicas[at].row, &mut self.context);
            self.task = None;
        }
        self.task.get_or_insert_with(|| (at, Task::Put(self.context.clone())));
        self.context != before
    }

    fn advance_task(&mut self, world: &World) {
        let Some((at, task)) = self.task.take() else { return };
        let clocks = || world.replicas.iter().map(|it| it.clock.dots());
        let (is_everywhere, own) =
            (|dots: &DotSet| clocks().all(|it| dots.is_subset(it)), &world.replicas[at]);
        let next = match task {
            Task::Put(context) if is_everywhere(context.dots()) => {
                let mut anywhere = DotSet::default();
                clocks().for_each(|clock| anywhere.union_with(clock));
                Task::Folds(context, anywhere)
            }
            Task::Folds(context, anywhere) if anywhere.is_subset(own.clock.dots()) => {
                Task::Clock(own.shortening(&context), Arc::clone(&own.clock))
            }
            Task::Clock(shortening, clock) if is_everywhere(clock.dots()) => Task::Done(shortening),
            waiting => waiting,
        };
        self.task = Some((at, next));
    }

    fn covers_only_what_it_saw(&self, world: &World) -> bool {
        let mut entries = world.replicas.iter().flat_map(|it| it.row.entries());
        entries.all(|it| self.exact.contains(it.dot) || !self.context.contains(it.dot))
    }
}

/// The number of shortenings by tasks; `None` if a context covered an entry that its client never saw.
fn run(seed: u64, variant: Variant) -> Option<usize> {
    let (mut world, mut random) = (World::default(), SplitMix64::new(seed));
    let (mut clients, mut kept, mut shortened) = (<[Client; 3]>::default(), Numbers::new(), 0);
    let folds = matches!(variant, Variant::ProvisionalFolds | Variant::AllFolds);
    world.now = Millis(1);
    for step in 0..160 {
        let (at, client) = (random.index(3), &mut clients[random.index(3)]);
        match random.index(24) {
            0..5 => {
                kept = &(&kept - &client.seen) | &Numbers::from([step]);
                shortened += usize::from(client.put(&mut world, at, step));
                if variant == Variant::Unconfirmed {
                    let own = &world.replicas[at];
                    own.shortening(&client.context).apply(&own.row, &mut client.context);
                }
            }
            5 if step % 2 == 0 => *client = Client::read(&world, at),
            5 => {
                world.put(at, step, None);
                kept.insert(step);
            }
            6..9 => world.write_other_key(at),
            9..11 if folds => {
                let keeps_parts = variant == Variant::ProvisionalFolds || step % 3 > 0;
                world.version = if keeps_parts { Version::WithParts } else { Version::Current };
                world.fold_all(at);
            }
            11..18 => world.pull(at, (at + 1 + random.index(2)) % 3),
            18 => (0..3).for_each(|to| world.pull(to, at)),
            _ if world.sent.is_empty() => {}
            _ => {
                let age = random.index(world.sent.len().min(6));
                world.deliver(at, world.sent.len() - 1 - age);
            }
        }
        clients.iter_mut().for_each(|client| client.advance_task(&world));
        if !clients.iter().all(|client| client.covers_only_what_it_saw(&world)) {
            return None;
        }
    }
    world.deliver_all();
    let shown = world.read(0, 0);
    assert!((1..3).all(|at| world.read(at, 0) == shown), "{variant:?}, seed {seed}");
    assert!(kept.is_subset(&shown), "{variant:?}, seed {seed} lost {:?}", &kept - &shown);
    let is_in_final_fold = |number| world.folded.iter().any(|it| it.contains(number));
    let revived = &shown - &kept;
    assert!(revived.iter().all(is_in_final_fold), "{variant:?}, seed {seed} revived {revived:?}");
    Some(shortened)
}

#[test]
fn a_shortened_context_replaces_what_its_client_saw_and_nothing_else() {
    for variant in [Variant::Siblings, Variant::ProvisionalFolds, Variant::AllFolds] {
        let checked = |seed| {
            run(seed, variant)
                .unwrap_or_else(|| panic!("{variant:?}, seed {seed}: an unseen entry"))
        };
        let shortened: usize = (0..200).map(checked).sum();
        assert!(shortened > 200, "{variant:?}: only {shortened} contexts were shortened");
    }
}

#[test]
fn one_replica_cannot_vouch_for_an_overwrite() {
    assert!((0..200).any(|seed| run(seed, Variant::Unconfirmed).is_none()));
}
