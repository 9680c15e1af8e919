//! Finds the writes of a vnode that no replacement can separate any more, so that they may be folded.

use meridian_crdt::DotSet;

use crate::write::survey::Survey;

/// Awaited writes may have been lost with a disk, so the wait starts again after this many passes.
const MAX_WAITS: u32 = 30;

/// Writes are settled once every replica had them in one survey, and this replica has whatever a
/// later survey found. A client that read before the first has had time to write back.
#[derive(Default)]
pub(super) struct Settlement {
    /// What was everywhere in the last survey.
    previous: Option<DotSet>,
    /// What was everywhere in one survey, and anywhere in the next.
    awaited: Option<Survey>,
    waits: u32,
    settled: DotSet,
}

impl Settlement {
    /// Takes the survey of a pass and this replica's clock, and returns the settled writes.
    pub(super) fn advance(&mut self, survey: Option<Survey>, own: &DotSet) -> &DotSet {
        self.check(own);
        self.waits = self.waits.saturating_add(1);
        if let Some(Survey { everywhere, anywhere }) = survey
            && let Some(everywhere) = self.previous.replace(everywhere)
            && (self.awaited.is_none() || self.waits > MAX_WAITS)
        {
            (self.awaited, self.waits) = (Some(Survey { everywhere, anywhere }), 0);
            self.check(own);
        }
        &self.settled
    }

    /// The writes that had settled by the last survey.
    pub(super) const fn settled(&self) -> &DotSet {
        &self.settled
    }

    fn check(&mut self, own: &DotSet) {
        if let Some(arrived) = self.awaited.take_if(|it| it.anywhere.is_subset(own)) {
            self.settled = arrived.everywhere;
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_crdt::{Actor, Dot};
    use meridian_types::{Incarnation, NodeId};

    use super::*;

    fn up_to(last: u64) -> DotSet {
        let actor = Actor { node: NodeId(1), incarnation: Incarnation(1) };
        (1..=last).map(|counter| Dot::new(actor, counter)).collect()
    }

    #[test]
    fn writes_settle_when_those_of_the_next_survey_have_arrived() {
        let mut settlement = Settlement::default();
        let mut pass = |everywhere, anywhere, own| {
            let survey = Survey { everywhere: up_to(everywhere), anywhere: up_to(anywhere) };
            settlement.advance(Some(survey), &up_to(own)).len()
        };
        assert_eq!([pass(2, 3, 3), pass(3, 6, 4), pass(4, 8, 5), pass(5, 9, 6)], [0, 0, 0, 2]);
        // Write 9 is lost.
        assert_eq!((0..=MAX_WAITS).map(|_| pass(8, 8, 8)).max(), Some(8));
    }
}
