//! Lets the connections in `WAIT` ask for the lag one at a time, and share the answers.

use std::collections::VecDeque;
use std::time::Duration;

use meridian_wire::operations::GetReplicaLagsRequest;
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::codec::error::Result;

const MAX_ANSWERS: usize = 64;

/// Lags are rounded up on their way, so slightly newer reports are requested.
const ROUNDING: Duration = Duration::from_millis(5);

#[derive(Debug)]
struct Answer {
    question: GetReplicaLagsRequest,
    asked: Instant,
    lags_ms: Vec<u64>,
}

impl Answer {
    fn count(&self, begun: Instant) -> usize {
        self.lags_ms.iter().filter(|it| Duration::from_millis(**it) <= self.asked - begun).count()
    }
}

/// The node's questions and answers.
#[derive(Debug, Default)]
pub(crate) struct ReplicaLags {
    /// Newest first.
    answers: Mutex<VecDeque<Answer>>,
    /// When the latest `WAIT` began.
    latest: parking_lot::Mutex<Option<Instant>>,
}

impl ReplicaLags {
    /// How many replicas have the writes from before `begun`.
    pub(crate) async fn count<F: Future<Output = Result<Vec<u64>>>>(
        &self,
        question: &GetReplicaLagsRequest,
        begun: Instant,
        ask: impl FnOnce(GetReplicaLagsRequest) -> F,
    ) -> Result<usize> {
        {
            let mut latest = self.latest.lock();
            *latest = (*latest).max(Some(begun));
        }
        let (queued, mut answers) = (Instant::now(), self.answers.lock().await);
        if let Some(answer) =
            answers.iter().find(|it| it.question == *question && it.asked >= queued)
        {
            return Ok(answer.count(begun));
        }
        let asked = Instant::now();
        // The answer also serves the others, and a long wait must not hold up a later one.
        let max_age_ms = u64::try_from(
            self.latest
                .lock()
                .map_or(Duration::ZERO, |it| asked - it)
                .saturating_sub(ROUNDING)
                .as_millis(),
        )
        .ok();
        let lags_ms = ask(GetReplicaLagsRequest { max_age_ms, ..question.clone() }).await?;
        answers.truncate(MAX_ANSWERS - 1);
        answers.push_front(Answer { question: question.clone(), asked, lags_ms });
        Ok(answers[0].count(begun))
    }
}
