//! Admits transactions, and opens and seals their sessions.

use std::sync::Arc;

use meridian_coordinator::leadership::ForwardedTransaction;
use meridian_service::{CallContext, RequestError, Transaction, TransactionOutcome};

use super::data::{Resolver, Transactions};
use super::router::{OWNERS_PAUSE_MS, check_tokens};
use crate::cluster::ClusterView;
use crate::coordinate::{OpenSession, read_level};
use crate::env::{Env, millis};
use crate::load::{Budget, Forwarded, Load};

/// The entry point for [`meridian_service::Service::transact`] and for forwarded transactions.
pub(crate) struct TransactApi {
    env: Arc<Env>,
    cluster: Arc<ClusterView>,
    load: Arc<Load>,
    resolver: Arc<Resolver>,
    transactions: Arc<Transactions>,
}

impl TransactApi {
    pub(crate) fn new(
        env: Arc<Env>,
        cluster: Arc<ClusterView>,
        load: Arc<Load>,
        resolver: Arc<Resolver>,
        transactions: Arc<Transactions>,
    ) -> Self {
        Self { env, cluster, load, resolver, transactions }
    }

    /// Serves a client's transaction.
    pub(crate) async fn serve(
        &self,
        context: CallContext,
        transaction: Transaction,
    ) -> Result<TransactionOutcome, RequestError> {
        let read_at = read_level(transaction.consistency);
        self.admit(context, ForwardedTransaction { transaction, read_at }, Forwarded::No).await
    }

    /// Serves a transaction as its leading replica.
    pub(crate) async fn serve_forwarded(
        &self,
        context: CallContext,
        request: ForwardedTransaction,
    ) -> Result<TransactionOutcome, RequestError> {
        self.admit(context, request, Forwarded::Yes).await
    }

    async fn admit(
        &self,
        mut context: CallContext,
        mut request: ForwardedTransaction,
        forwarded: Forwarded,
    ) -> Result<TransactionOutcome, RequestError> {
        let transaction = &mut request.transaction;
        let _permit =
            self.load.admit_sized(&context, transaction.keys.len(), transaction.bytes())?;
        if !self.env.clock().is_confirmed() {
            context = Box::pin(self.load.await_clock(&context, forwarded)).await?;
        }
        let key = self.resolver.token_key();
        let open = |tokens: Vec<_>| -> Result<OpenSession, RequestError> {
            check_tokens(&tokens)?;
            Ok(OpenSession::open(key, &tokens, &self.env)?)
        };
        let session = transaction.session.take().map(open).transpose()?;
        let mut outcome = match forwarded {
            // The coordinator retries if the owners have changed, since it may need another leader.
            Forwarded::Yes => {
                self.transactions.run_here(&context, &request, session.as_ref()).await
            }
            Forwarded::No => self.coordinate(context, request.transaction, session.as_ref()).await,
        }?;
        outcome.session = session.map(|session| session.seal(key));
        Ok(outcome)
    }

    /// Repeats a transaction that met unknown owners before it wrote anything.
    async fn coordinate(
        &self,
        context: CallContext,
        transaction: Transaction,
        session: Option<&OpenSession>,
    ) -> Result<TransactionOutcome, RequestError> {
        if !self.cluster.catalog().has_changed && self.cluster.is_informed() {
            return self.transactions.run(&context, transaction, Forwarded::No, session).await;
        }
        let (budget, mut pause) = (Budget::new(&context, self.env.now()), OWNERS_PAUSE_MS);
        loop {
            let left = budget.left(self.env.now());
            let attempt = self.transactions.run(&left, transaction.clone(), Forwarded::No, session);
            match Box::pin(attempt).await {
                Err(RequestError::OwnersChanged { write: false, .. })
                    if millis(budget.left(self.env.now()).timeout) > pause => {}
                result => return result,
            }
            self.env.pause(pause).await;
            pause *= 2;
        }
    }
}
