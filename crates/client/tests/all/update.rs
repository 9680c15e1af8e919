//! `Table::update` after conflicts and unknown outcomes.

use std::time::Duration;

use meridian_client::{
    Client, ClientError, ClientOptions, Effect, GetOutcome, Outcome, PutItem, PutOutcome,
    ReadValue, Request, Update,
};
use meridian_types::Hlc;

use crate::failures::{done, timeout};
use crate::fake::{Answer, Node, client, options};
use crate::fake_services::CONDITIONAL;

fn read(values: &[&'static str]) -> Answer {
    let value = |it: &&'static str| ReadValue { value: (*it).into(), stamp: Hlc(1), expires: None };
    Outcome::Got(GetOutcome { values: values.iter().map(value).collect(), context: None }).into()
}

fn conflict() -> Answer {
    Outcome::Put(PutOutcome::default()).into()
}

async fn append(client: &Client) -> Result<Update, ClientError> {
    let change = |values: &[ReadValue]| {
        Update::put([values.first().map_or(&[][..], |it| &it.value), b"+"].concat())
    };
    client.table("geo.cities")?.update("k", change).await
}

/// Runs an update against these answers, and returns its result and its writes.
async fn run(answers: Vec<Answer>) -> (Result<Update, ClientError>, Vec<PutItem>) {
    let node = Node::with(answers).await;
    let result = append(&client(&[&node]).await).await;
    let puts = node.asked().into_iter().filter_map(|(request, metadata)| match request {
        Request::Put(put) => {
            assert!(metadata.contains_key(CONDITIONAL));
            Some(put.item)
        }
        _ => None,
    });
    (result, puts.collect())
}

#[tokio::test]
async fn a_conflict_runs_the_closure_on_the_new_value() {
    let (result, puts) = run(vec![read(&["a"]), conflict(), read(&["b"]), done()]).await;
    assert_eq!(result, Ok(Update::put("b+")));
    assert_ne!(puts[0].write_id, puts[1].write_id);
}

#[tokio::test]
async fn an_unknown_outcome_repeats_the_same_write() {
    let (result, puts) = run(vec![read(&["a"]), timeout(true).into(), done()]).await;
    assert_eq!(result, Ok(Update::put("a+")));
    assert!(puts.len() == 2 && puts[0] == puts[1]);
}

#[tokio::test]
async fn a_conflict_after_an_unknown_outcome_may_be_the_update_itself() {
    let (result, puts) = run(vec![read(&["a"]), timeout(true).into(), conflict()]).await;
    assert_eq!((result, puts.len()), (Err(timeout(true).into()), 2));
}

#[tokio::test]
async fn a_creation_with_an_unknown_outcome_is_not_run_again() {
    let (result, puts) = run(vec![read(&[]), timeout(true).into(), conflict()]).await;
    assert_eq!(result, Err(timeout(true).into()));
    assert!(puts.len() == 2 && puts[0] == puts[1]);
}

#[tokio::test]
async fn endless_conflicts_end_with_an_error_that_changed_nothing() {
    let answer =
        |it: &Request| if matches!(it, Request::Get(_)) { read(&["a"]) } else { conflict() };
    let node = Node::start(answer).await;
    let options = ClientOptions { timeout: Duration::from_secs(2), ..options([&node.addr]) };
    let error = append(&Client::connect(options).await.unwrap()).await.unwrap_err();
    assert!(error.to_string().contains("conflicting updates"), "{error}");
    assert_eq!(error.effect(), Effect::NotApplied);
}
