//! Refusals that a door gives by itself, before there is a request: the same catalogue as the
//! service's errors, with ids below MER-1000. None of them changes
//! anything, where nothing else is said.

use meridian_service::ErrorCode;

/// No credentials, or wrong ones.
pub const UNAUTHENTICATED: ErrorCode =
    ErrorCode::new("MER-0001", "unauthenticated", 401, 16, "NOAUTH");
/// Bytes that are not the protocol's.
pub const MALFORMED: ErrorCode = ErrorCode::new("MER-0002", "malformed", 400, 3, "ERR");
/// A request over the limit of its bytes.
pub const TOO_LARGE: ErrorCode = ErrorCode::new("MER-0003", "too_large", 413, 11, "ERR");
/// No such path, method or command.
pub const UNKNOWN_ROUTE: ErrorCode = ErrorCode::new("MER-0004", "unknown_route", 404, 12, "ERR");
/// The listener has reached its connection limit. Each listener's refusal also spells out this code.
pub const DOOR_FULL: ErrorCode = ErrorCode::new("MER-0005", "door_full", 503, 8, "ERR");
/// The key has no value: on REST, where that is a status.
pub const NO_VALUE: ErrorCode = ErrorCode::new("MER-0006", "no_value", 404, 5, "ERR");
/// The condition of a write did not hold: on REST, where that is a status.
pub const CONDITION: ErrorCode = ErrorCode::new("MER-0007", "condition_failed", 412, 9, "ERR");
/// The service answered with another kind of outcome: a bug in this node.
pub const BUG: ErrorCode = ErrorCode::new("MER-0008", "internal", 500, 13, "ERR");
/// The client did not send its request in time. It may have come to its end at the last moment,
/// so its effect is unknown.
pub const TOO_SLOW: ErrorCode = ErrorCode::new("MER-0009", "too_slow", 408, 4, "ERR");
/// Too many failed logins. The gRPC status tells clients that the request did not run.
pub const LOGIN_THROTTLED: ErrorCode =
    ErrorCode::new("MER-0011", "login_throttled", 429, 16, "ERR");

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_is_documented() {
        let page = include_str!("../../../docs/reference/errors.md");
        let own = [
            UNAUTHENTICATED,
            MALFORMED,
            TOO_LARGE,
            UNKNOWN_ROUTE,
            DOOR_FULL,
            NO_VALUE,
            CONDITION,
            BUG,
            TOO_SLOW,
            ErrorCode::FORBIDDEN,
            ErrorCode::CURSOR_EXPIRED,
            ErrorCode::PARTIAL_CONTEXT,
            LOGIN_THROTTLED,
        ];
        for code in own.iter().chain(&ErrorCode::EVERY) {
            let row = format!("| {} | `{}` | {} | {} |", code.id, code.name, code.http, code.grpc);
            assert!(page.contains(&row), "docs/reference/errors.md has no row `{row}`");
        }
    }
}
