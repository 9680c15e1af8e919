//! Updates of typed keys. Each command is one atomic change.

use clap::Args;
use meridian_client::{Element, Kind, Operation};
use meridian_service::{
    Change, Mistyped, Outcome, Request, RequestError, Shows, Step, StepOutcome,
};
use serde_json::json;

use super::read::print_number;
use super::{OnUpdate, bytes};
use crate::cli::kv::{expiry_after, new_write_id};
use crate::cli::output::{Failure, Output};
use crate::cli::show;

/// Parses the amount of an increment. An integer never becomes a float, which would round it.
pub(super) fn increment(text: &str) -> Result<Operation, String> {
    if text.trim_start_matches(['-', '+']).bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().map(Operation::Add).map_err(|why| why.to_string());
    }
    let amount = text.parse().ok().filter(|amount: &f64| amount.is_finite());
    amount.map(Operation::AddFloat).ok_or_else(|| "expected a finite number".to_owned())
}

pub(super) fn score(text: &str) -> Result<f64, String> {
    let score = text.parse().ok().filter(|score: &f64| !score.is_nan());
    score.ok_or_else(|| format!("the score `{text}` is not a number"))
}

impl<A: Args> OnUpdate<A> {
    /// Runs steps that write elements, and prints how many were new.
    pub(super) async fn add(&self, steps: Vec<Step>, output: Output) -> Result<(), Failure> {
        let done = self.run(steps, Shows::Nothing).await?;
        let added = done.iter().filter(|step| !step.existed).count();
        let existed = done.len() - added;
        output.answer(&json!({ "added": added }), format_args!("{added} added, {existed} existed"))
    }

    /// Runs steps that have no result.
    pub(super) async fn apply(&self, steps: Vec<Step>, output: Output) -> Result<(), Failure> {
        self.run(steps, Shows::Nothing).await?;
        output.answer(&json!({}), "ok")
    }

    /// Runs steps that remove elements, and prints how many existed.
    pub(super) async fn remove(&self, steps: Vec<Step>, output: Output) -> Result<(), Failure> {
        let done = self.run(steps, Shows::Nothing).await?;
        let removed = done.iter().filter(|step| step.existed).count();
        output.answer(&json!({ "removed": removed }), format_args!("{removed} removed"))
    }

    /// Runs an increment, and prints the sum.
    pub(super) async fn increment(&self, step: Step, output: Output) -> Result<(), Failure> {
        let mut done = self.run(vec![step.clone()], Shows::After).await;
        // An integer increment is refused, and not applied, if the counter has a fraction.
        if let Err(Failure::Request(RequestError::Mistyped(Mistyped::NotANumber))) = done
            && let Operation::Add(amount) = step.operation
            && amount.unsigned_abs() <= 1 << f64::MANTISSA_DIGITS
        {
            let step = Step { operation: Operation::AddFloat(amount as f64), ..step };
            done = self.run(vec![step], Shows::After).await;
        }
        match done?.pop().and_then(|step| step.element) {
            Some(Element::Value(sum)) => print_number(&show::text(&sum), output),
            Some(Element::Scored(_, sum)) => print_number(&sum.to_string(), output),
            _ => Err(Failure::Unknown("the node did not return the new value".to_owned())),
        }
    }

    async fn run(&self, mut steps: Vec<Step>, shows: Shows) -> Result<Vec<StepOutcome>, Failure> {
        let session = self.connect.open_in(&self.session).await?;
        let count = steps.len();
        // Steps that only clear fields would match a key of any type.
        let kind = steps.iter().any(|step| step.field.is_some()).then_some(Kind::Map);
        if let Some(ttl) = self.args.ttl {
            steps.push(Step::new(Operation::Expire(Some(expiry_after(ttl)?))));
        }
        let change = Request::Change(Change {
            table: self.table.clone(),
            key: bytes(&self.key),
            kind,
            replaces: false,
            condition: None,
            steps,
            pop: None,
            shows,
            consistency: self.level.consistency,
            write_id: Some(new_write_id()),
        });
        let changed = session.ask(change, |outcome| match outcome {
            Outcome::Changed(changed) => Some(changed),
            _ => None,
        });
        Ok(changed.await?.steps.into_iter().take(count).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_integer_that_is_too_large_is_refused_instead_of_rounded() {
        assert_eq!(increment("-9007199254740993"), Ok(Operation::Add(-9_007_199_254_740_993)));
        assert_eq!(increment("1.0"), Ok(Operation::AddFloat(1.0)));
        for bad in ["9223372036854775808", "inf", "nan", "", "-", "one"] {
            assert!(increment(bad).is_err(), "{bad}");
        }
    }
}
