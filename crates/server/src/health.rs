//! What `/health` and `/health/ready` show.

use std::pin::Pin;

use futures::future::BoxFuture;
use meridian_health::Assessment;
use meridian_service::{Aspect, Finding, Severity};
use schemars::JsonSchema;
use serde::Serialize;

/// The status of one aspect of the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum CheckStatus {
    /// Healthy.
    Ok,
    /// Working, but in need of attention.
    Degraded,
    /// Not working.
    Failed,
}

/// The status of one aspect, with its reason.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Check {
    /// The status.
    pub status: CheckStatus,
    /// A human-readable reason; empty if the status is `ok`.
    pub reason: String,
}

impl Check {
    /// All is well.
    #[must_use]
    pub fn ok() -> Self {
        Self { status: CheckStatus::Ok, reason: String::new() }
    }

    /// It works, but somebody should look.
    #[must_use]
    pub fn degraded(reason: impl Into<String>) -> Self {
        Self { status: CheckStatus::Degraded, reason: reason.into() }
    }

    /// It does not work.
    #[must_use]
    pub fn failed(reason: impl Into<String>) -> Self {
        Self { status: CheckStatus::Failed, reason: reason.into() }
    }
}

/// The health of a node, by aspect.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Health {
    /// The process and its background jobs.
    pub node: Check,
    /// The other nodes, as this one sees them.
    pub cluster: Check,
    /// Storage and repair.
    pub data: Check,
    /// Latencies, stalls, queues.
    pub performance: Check,
    /// Disk and memory.
    pub capacity: Check,
}

impl Health {
    /// All is well.
    #[must_use]
    pub fn ok() -> Self {
        let ok = Check::ok();
        Self {
            node: ok.clone(),
            cluster: ok.clone(),
            data: ok.clone(),
            performance: ok.clone(),
            capacity: ok,
        }
    }

    /// What findings come to: of each aspect the worst.
    #[must_use]
    pub fn of(findings: &[Finding]) -> Self {
        let mut health = Self::ok();
        for Finding { severity, aspect, what, help } in findings {
            let reason = match &**help {
                "" => what.clone(),
                help => format!("{what}; {help}"),
            };
            let found = match severity {
                Severity::Notice => continue,
                Severity::Warning => Check::degraded(reason),
                Severity::Failure => Check::failed(reason),
            };
            let check = match aspect {
                Aspect::Node => &mut health.node,
                Aspect::Cluster => &mut health.cluster,
                Aspect::Data => &mut health.data,
                Aspect::Performance => &mut health.performance,
                Aspect::Capacity => &mut health.capacity,
            };
            if found.status > check.status {
                *check = found;
            }
        }
        health
    }

    /// The worst of the checks.
    #[must_use]
    pub fn worst(&self) -> CheckStatus {
        [&self.node, &self.cluster, &self.data, &self.performance, &self.capacity]
            .into_iter()
            .map(|check| check.status)
            .fold(CheckStatus::Ok, CheckStatus::max)
    }
}

/// Knows how the node is. Asked on every `/health`; answers from what it has, without waiting.
pub trait HealthSource: Send + Sync + 'static {
    /// How the node is now.
    fn health(&self) -> Health;

    /// Updates measurements that take too long for [`Self::health`]. Probes do not wait for this.
    fn refresh(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }

    /// The findings behind [`Self::health`] and the measurements behind them, if there are any.
    fn assessment(&self) -> Option<Assessment> {
        None
    }

    /// Whether the node's datacenter is at most so far behind every other one.
    fn is_within_lag(&self, _limit: std::time::Duration) -> bool {
        true
    }

    /// Whether the node can serve requests, provided that no check of [`Self::health`] has failed.
    /// Anyone may ask, so this must be cheap, and its reason must reveal no data or names.
    fn readiness(&self) -> Readiness<'_> {
        Box::pin(std::future::ready(Ok(())))
    }
}

/// Resolves to the reason why a node cannot serve requests, if there is one.
pub type Readiness<'a> = Pin<Box<dyn Future<Output = Result<(), String>> + Send + 'a>>;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_each_aspect_the_worst_finding_counts() {
        let finding = |severity, aspect, what: &str| Finding {
            severity,
            aspect,
            what: what.to_owned(),
            help: "look".to_owned(),
        };
        let health = Health::of(&[
            finding(Severity::Warning, Aspect::Data, "a"),
            finding(Severity::Failure, Aspect::Data, "b"),
            finding(Severity::Warning, Aspect::Data, "c"),
            finding(Severity::Notice, Aspect::Node, "d"),
            finding(Severity::Warning, Aspect::Cluster, "e"),
        ]);
        let (data, cluster) = (Check::failed("b; look"), Check::degraded("e; look"));
        assert_eq!(health, Health { data, cluster, ..Health::ok() });
        assert_eq!(health.worst(), CheckStatus::Failed);
    }
}
