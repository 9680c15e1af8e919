//! The findings about certificates and TLS handshakes.

use meridian_service::{Aspect, Finding, Severity};
use meridian_tls::{Mode, NodeTls, Remote};
use meridian_topology::Topology;
use meridian_types::Millis;

use crate::env::Network;

/// What `doctor` reports about this node's TLS, besides its health.
pub(crate) fn tls_findings(links: &dyn Network, topology: &Topology) -> Vec<Finding> {
    let Some(tls) = links.tls() else { return Vec::new() };
    let failed = links.states().into_iter().filter_map(|peer| {
        let (name, problem) = (&topology.node(peer.id)?.name, peer.problem?);
        let what = format!("the TLS handshake with {name} failed: {}", problem.tls_failure()?);
        let help = "compare tls.internode on both nodes, and their files with `meridian cert show`";
        Some(finding(Severity::Warning, what, help))
    });
    failed.chain(refusal_findings(tls)).chain(migration_findings(tls)).collect()
}

/// A node whose certificate is refused learns the reason only here: in TLS 1.3 its own dials
/// succeed, and then break.
fn refusal_findings(tls: &NodeTls) -> impl Iterator<Item = Finding> {
    tls.status().refusals.into_iter().map(|(remote, why)| {
        let (severity, port) = match remote {
            Remote::Node => (Severity::Warning, "the internode port"),
            _ => (Severity::Notice, "a client port"),
        };
        let help = "check the TLS settings and files of both sides; this clears five minutes after \
                    the last attempt";
        finding(severity, format!("a TLS handshake on {port} was refused: {why}"), help)
    })
}

/// The health of the node's TLS files.
pub(crate) fn certificate_findings(tls: &NodeTls, now: Millis) -> Vec<Finding> {
    let status = tls.status();
    let expiring = status.first_to_expire.iter().filter_map(|(path, certificate)| {
        let left = u64::try_from(certificate.not_after).unwrap_or(0).checked_sub(now.0 / 1_000);
        // A failure makes the node unready, which is right only if no client can connect.
        let is_needed = *path == tls.options().cert_file && tls.options().clients == Mode::Required;
        let (severity, verb) = match left {
            None if is_needed => (Severity::Failure, "expired"),
            None => (Severity::Warning, "expired"),
            Some(left) if left < tls.options().expiry_warning.as_secs() => {
                (Severity::Warning, "expires")
            }
            Some(_) => return None,
        };
        let (subject, path) = (certificate.subject.escape_debug(), path.display());
        let what = format!("certificate {subject} in {path} {verb} at {}", certificate.expiry());
        Some(finding(severity, what, "replace it; the node reloads the file without a restart"))
    });
    let stale = status.reload_error.as_ref().map(|error| {
        let what = format!("the previous TLS certificates are still in use: {error}");
        finding(Severity::Warning, what, "correct the file; the node cannot restart with it")
    });
    expiring.chain(stale).collect()
}

fn migration_findings(tls: &NodeTls) -> Vec<Finding> {
    let mut found = Vec::new();
    if tls.options().internode == Mode::Optional {
        let what = "tls.internode is optional, so nodes are not authenticated".to_owned();
        let help = "set it to required once every node reports this notice";
        found.push(finding(Severity::Notice, what, help));
    }
    if tls.options().clients == Mode::Optional {
        let what = format!(
            "tls.clients is optional; {} plaintext connections since the node started",
            tls.status().plaintext_clients
        );
        found.push(finding(Severity::Notice, what, "set it to required once all clients use TLS"));
    }
    found
}

fn finding(severity: Severity, what: String, help: &str) -> Finding {
    Finding { severity, aspect: Aspect::Node, what, help: help.to_owned() }
}
