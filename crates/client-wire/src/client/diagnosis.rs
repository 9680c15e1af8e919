//! What is wrong, both ways.

use meridian_service::{
    Aspect, Diagnose, Diagnosis, Finding, NodeFacts, Request, RequestError, Severity,
};
use meridian_types::Millis;

use super::Malformed;
use super::request::{Defaults, IntoRequest};
use crate::v1;

impl IntoRequest for v1::DiagnoseRequest {
    fn into_request(self, _: &Defaults) -> Result<Request, RequestError> {
        Ok(Request::Diagnose(Diagnose { here: self.here }))
    }
}

impl From<Diagnose> for v1::DiagnoseRequest {
    fn from(Diagnose { here }: Diagnose) -> Self {
        Self { here }
    }
}

impl From<Severity> for v1::Severity {
    fn from(severity: Severity) -> Self {
        match severity {
            Severity::Notice => Self::Notice,
            Severity::Warning => Self::Warning,
            Severity::Failure => Self::Failure,
        }
    }
}

impl From<Aspect> for v1::Aspect {
    fn from(aspect: Aspect) -> Self {
        match aspect {
            Aspect::Node => Self::Node,
            Aspect::Cluster => Self::Cluster,
            Aspect::Data => Self::Data,
            Aspect::Performance => Self::Performance,
            Aspect::Capacity => Self::Capacity,
        }
    }
}

impl From<Diagnosis> for v1::DiagnoseResponse {
    fn from(Diagnosis { nodes, findings }: Diagnosis) -> Self {
        let facts = |(node, NodeFacts { version, wall })| {
            (node, v1::NodeFacts { version, wall_ms: wall.0 })
        };
        let found = |(Finding { severity, aspect, what, help }, nodes)| v1::Finding {
            severity: v1::Severity::from(severity).into(),
            aspect: v1::Aspect::from(aspect).into(),
            what,
            help,
            nodes: Vec::from_iter(nodes),
        };
        Self {
            nodes: nodes.into_iter().map(facts).collect(),
            findings: findings.into_iter().map(found).collect(),
        }
    }
}

impl TryFrom<v1::DiagnoseResponse> for Diagnosis {
    type Error = Malformed;

    fn try_from(response: v1::DiagnoseResponse) -> Result<Self, Malformed> {
        let v1::DiagnoseResponse { nodes, findings } = response;
        let facts = |(node, v1::NodeFacts { version, wall_ms })| {
            (node, NodeFacts { version, wall: Millis(wall_ms) })
        };
        let found = |finding: v1::Finding| {
            let severity = match finding.severity() {
                v1::Severity::Notice => Severity::Notice,
                v1::Severity::Warning => Severity::Warning,
                v1::Severity::Failure => Severity::Failure,
                v1::Severity::Unspecified => return Err(Malformed { what: "severity" }),
            };
            let aspect = match finding.aspect() {
                v1::Aspect::Node => Aspect::Node,
                v1::Aspect::Cluster => Aspect::Cluster,
                v1::Aspect::Data => Aspect::Data,
                v1::Aspect::Performance => Aspect::Performance,
                v1::Aspect::Capacity => Aspect::Capacity,
                v1::Aspect::Unspecified => return Err(Malformed { what: "aspect" }),
            };
            let v1::Finding { what, help, nodes, .. } = finding;
            Ok((Finding { severity, aspect, what, help }, nodes.into_iter().collect()))
        };
        Ok(Self {
            nodes: nodes.into_iter().map(facts).collect(),
            findings: findings.into_iter().map(found).collect::<Result<_, _>>()?,
        })
    }
}
