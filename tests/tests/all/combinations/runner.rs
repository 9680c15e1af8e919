//! Runs scenarios on the cluster and on the model, and compares them.

use meridian_types::ConsistencyLevel as Level;

use super::fixture::{DEFAULT_TTL_HOURS, Fixture, table_name};
use super::grpc::Grpc;
use super::model::{Expected, Model};
use super::operation::{Answer, Call, Client, Op, Reply, SORT_KEYS};
use super::refusals::{AFTER_TYPE_CHECK, RULES, refusal};
use super::report::Mismatch;
use super::resp::Resp;
use super::rest::Rest;
use super::scenarios::{Scenario, Step};
use super::setting::{Policy, Protocol, Setting, is_serial};

pub(super) struct Runner<'a> {
    fixture: &'a Fixture,
    setting: Setting,
    client: Box<dyn Client>,
    /// Prepares and inspects keys at `ALL`.
    other: Rest,
    model: Model,
    /// Whether the model's keys stand for the items of one partition.
    has_items: bool,
    /// The current scenario and step.
    place: String,
    /// The number of keys that may have been written since they were last read.
    unchecked: usize,
    pub(super) mismatches: Vec<Mismatch>,
}

impl<'a> Runner<'a> {
    pub(super) fn new(fixture: &'a Fixture, setting: Setting) -> Self {
        let node = &fixture.node;
        let client: Box<dyn Client> = match setting.protocol {
            Protocol::Resp => Box::new(Resp::connect(&node.resp, setting.session)),
            Protocol::Rest => Box::new(Rest::new(&node.rest, setting.session)),
            Protocol::Grpc => Box::new(Grpc::connect(&node.grpc, setting.session)),
        };
        let (other, model) = (Rest::new(&node.rest, false), Model::new(setting.policy, None));
        Self {
            fixture,
            setting,
            client,
            other,
            model,
            has_items: false,
            place: String::new(),
            unchecked: 0,
            mismatches: Vec::new(),
        }
    }

    /// Stops at the first wrong state, which would make the later steps fail too.
    pub(super) fn run(&mut self, scenario: &Scenario, slot: usize) {
        let Setting { policy, level, protocol, on_replica, .. } = self.setting;
        let table = table_name(policy, scenario.table);
        let [first, second] = [on_replica, !on_replica].map(|it| self.fixture.key(it, slot));
        let is_indexed = scenario.table.is_indexed();
        let call =
            Call { table: &table, keys: [&first, &second], level, write_ids: None, is_indexed };
        let write_ids = Some([self.fixture.write_id(), self.fixture.write_id()]);
        let default_ttl = scenario.table.has_default_ttl().then_some(DEFAULT_TTL_HOURS);
        self.model = Model::new(policy, default_ttl);
        self.has_items = scenario.table.is_sorted() && policy != Policy::Typed;
        let mut first_attempt = None;
        for (index, &step) in scenario.steps.iter().enumerate() {
            self.place = format!("{}, step {}: {step:?}", scenario.name, index + 1);
            let agrees = match step {
                Step::Run(Op::GetVersion) if protocol == Protocol::Resp => {
                    self.step(Op::Watch, call)
                }
                Step::Run(op) if op.exists_in(protocol) => self.step(op, call),
                Step::Run(op) | Step::Other(op) => self.prepare(op, call),
                Step::WithId(op) => {
                    let expected = first_attempt.get_or_insert_with(|| self.expect(op, level));
                    self.check(op, Call { write_ids, ..call }, expected)
                }
            };
            if !agrees {
                return;
            }
        }
        self.check_keys(call);
    }

    /// A refused operation is repeated at `ALL`, so that the later steps meet the same state at
    /// every level.
    fn step(&mut self, op: Op, call: Call<'_>) -> bool {
        let expected = self.expect(op, call.level);
        if !self.check(op, call, &expected) {
            return false;
        }
        match op.inner() {
            _ if self.refusal(op, call.level).is_none() => true,
            Op::GetContext | Op::GetVersion => self.step(op, Call { level: Level::All, ..call }),
            _ => op.is_read() || self.prepare(op, call),
        }
    }

    fn refusal(&self, op: Op, level: Level) -> Option<usize> {
        let op = match (op, self.setting.protocol) {
            (Op::Batch(values, ttl), Protocol::Resp) => Op::AtomicBatch(values, ttl),
            _ => op,
        };
        refusal(op, self.setting.policy, level)
    }

    fn expect(&mut self, op: Op, level: Level) -> Expected {
        match self.refusal(op, level) {
            Some(rule @ AFTER_TYPE_CHECK) => {
                self.model.clone().run(op, self.setting.protocol, false).and(Err(RULES[rule].code))
            }
            Some(rule) => Err(RULES[rule].code),
            None => self.model.run(op, self.setting.protocol, is_serial(level)),
        }
    }

    /// Checks an operation's answer, and returns whether the keys have the model's state.
    ///
    /// The read at `ALL` also repairs lagging replicas, so the next step has one right answer even
    /// at `ONE`.
    fn check(&mut self, op: Op, call: Call<'_>, expected: &Expected) -> bool {
        let seen = self.client.run(op, call);
        self.compare("answer", expected, seen);
        if op.is_read() || op == Op::Watch {
            return true;
        }
        self.unchecked = self.unchecked.max(1 + usize::from(op.uses_both_keys()));
        // What the policy refuses at every level comes in long runs, which share one check.
        refusal(op, self.setting.policy, Level::All).is_some() || self.check_keys(call)
    }

    fn check_keys(&mut self, call: Call<'_>) -> bool {
        (0..std::mem::take(&mut self.unchecked)).all(|key| {
            let call = Call { level: Level::All, ..call };
            let seen = match self.has_items {
                true => self.other.item_values(key, call),
                false => self.other.contents(Call { keys: [call.keys[key]; 2], ..call }),
            };
            self.compare(["first key", "second key"][key], &Ok(self.model.contents(key)), seen)
                && self.check_mirror(key, call)
        })
    }

    /// Checks that a watcher that merges deltas gets the model's value.
    fn check_mirror(&mut self, key: usize, call: Call<'_>) -> bool {
        let (Policy::Merge, Answer::Values(values)) =
            (self.setting.policy, self.model.contents(key))
        else {
            return true;
        };
        let name =
            if self.has_items { (call.keys[0], SORT_KEYS[key]) } else { (call.keys[key], "") };
        let expected = values.first().map(|it| it.0);
        let [expected, seen] = [expected, self.fixture.mirror.wait_for(name, expected)]
            .map(|it| Answer::Numbers(Vec::from_iter(it)));
        self.compare("watched copy", &Ok(expected), Ok(seen))
    }

    /// Has the other client run an operation, if it can.
    fn prepare(&mut self, op: Op, call: Call<'_>) -> bool {
        let protocol = if op.writes_stream() { Protocol::Resp } else { Protocol::Rest };
        if !op.exists_in(protocol) || refusal(op, self.setting.policy, Level::All).is_some() {
            return true;
        }
        if !self.check_keys(call) {
            return false;
        }
        let expected = self.model.run(op, protocol, false);
        let call = Call { level: Level::All, ..call };
        let seen = match protocol {
            Protocol::Resp => Resp::connect(&self.fixture.node.resp, false).run(op, call),
            _ => self.other.run(op, call),
        };
        self.compare("answer to the other client", &expected, seen)
    }

    fn compare(&mut self, what: &str, expected: &Expected, seen: Reply) -> bool {
        let (expected, brief) =
            (expected.as_ref().map_err(|it| *it), seen.as_ref().map_err(|it| &*it.code));
        if expected == brief {
            return true;
        }
        let kind = format!("{}\n  {what}: expected {expected:?}, seen {brief:?}", self.place);
        let message = seen.err().map(|it| it.message);
        self.mismatches.push(Mismatch { kind, message, setting: self.setting });
        false
    }
}
