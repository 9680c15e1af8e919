//! Error replies, with Redis's text where Redis has the same error.

use bytes::Bytes;
use meridian_front::access::LoginError;
use meridian_front::codes;
use meridian_service::{Effect, Mistyped, RequestError};

use super::budget::MAX_REPLY_BYTES;
use super::reply::Reply;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("ERR syntax error")]
    Syntax,
    #[error("ERR value is not an integer or out of range")]
    NotANumber,
    #[error("ERR value is not a valid float")]
    NotAFloat,
    #[error("ERR min or max is not a float")]
    NotARange,
    #[error("ERR min or max not valid string range item")]
    NotALexRange,
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    #[error("ERR invalid expire time in '{0}' command")]
    Expiry(&'static str),
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(String),
    #[error("ERR unknown command '{name}', with args beginning with: {args}")]
    Unknown { name: String, args: String },

    /// In RESP2, a subscriber could not tell the reply from a message.
    #[error(
        "ERR Can't execute '{0}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
         allowed in this context"
    )]
    SubscriberOnly(&'static str),
    #[error("NOAUTH Authentication required.")]
    NoAuth,
    #[error(
        "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
         <proto> AUTH <user> <pass> option can be used to authenticate the client and select the \
         RESP protocol version at the same time"
    )]
    NoAuthHello,
    #[error("WRONGPASS invalid username-password pair or user is disabled.")]
    WrongPassword,
    #[error("ERR {} not_applied: {}", codes::LOGIN_THROTTLED.id, LoginError::Throttled)]
    LoginThrottled,
    #[error(
        "ERR AUTH <password> called without any password configured for the default user. Are you \
         sure your configuration is correct?"
    )]
    NoPassword,
    #[error("NOPROTO unsupported protocol version")]
    NoProtocol,
    #[error("ERR {0}")]
    Refused(String),
    /// An error of the service, with its code and effect.
    #[error("{}", error_line(_0))]
    Request(#[from] RequestError),
    /// The same, where Redis's text depends on the command.
    #[error("{}", redis_line(_0, _1))]
    Worded(RequestError, &'static str),
    /// Some or all keys of a multi-key command failed.
    #[error(
        "{} {} {}: {failed} of {of} keys failed, the first: {error}",
        error.code().resp, error.code().id, effect.name()
    )]
    Partly {
        error: RequestError,
        /// The effect of the whole command.
        effect: Effect,
        failed: usize,
        of: usize,
    },
    #[error(
        "{}: the collection exceeds the limit of {MAX_REPLY_BYTES} bytes for a single read; \
         page through it with SSCAN, HSCAN or ZSCAN",
        too_large()
    )]
    TooLarge,
    /// A command that covers the datacenter lacks the part of a node.
    #[error("{} {}: node {node} did not answer for its clients; try again", timeout(), effect.name())]
    Unanswered { node: String, effect: Effect },
    /// A command could not be queued.
    #[error("EXECABORT Transaction discarded because of previous errors.")]
    ExecAbort,
    /// The block cannot run atomically.
    #[error("EXECABORT Transaction discarded: {0}")]
    Discarded(String),
    #[error("NOGROUP {0}")]
    NoGroup(String),
    #[error("SOLDOUT all datacenters together have {0} left; nothing was taken")]
    SoldOut(u64),
    #[error(
        "NONEHERE this datacenter has {0} left and asks the others; nothing was taken, try again"
    )]
    NoneLeftHere(u64),
    #[error("ERR {} unknown: internal error: unexpected response type", codes::BUG.id)]
    UnexpectedOutcome,
}

impl CommandError {
    pub(crate) fn effect(&self) -> Effect {
        match self {
            Self::Request(error) | Self::Worded(error, _) => error.effect(),
            Self::Partly { effect, .. } | Self::Unanswered { effect, .. } => *effect,
            Self::UnexpectedOutcome => Effect::Unknown,
            _ => Effect::NotApplied,
        }
    }

    /// The error as the reason why a whole transaction was aborted.
    pub(crate) fn into_request(self) -> RequestError {
        match self {
            Self::Request(error) | Self::Worded(error, _) | Self::Partly { error, .. } => error,
            Self::TooLarge => RequestError::AnswerFull { limit: MAX_REPLY_BYTES },
            Self::Refused(why) => RequestError::InvalidArgument { what: "command", why },
            other => RequestError::InvalidArgument { what: "command", why: other.to_string() },
        }
    }
}

fn timeout() -> String {
    let level = meridian_types::ConsistencyLevel::One;
    let code = RequestError::Timeout { level, acks: Vec::new(), write: false }.code();
    format!("{} {}", code.resp, code.id)
}

fn too_large() -> String {
    let error = RequestError::AnswerFull { limit: MAX_REPLY_BYTES };
    let code = error.code();
    format!("{} {} {}", code.resp, code.id, error.effect().name())
}

fn error_line(error: &RequestError) -> String {
    let code = error.code();
    let text = match error {
        RequestError::InvalidArgument { what: ERROR_LINE, why } => return why.clone(),
        RequestError::Mistyped(Mistyped::OtherKind) => {
            "Operation against a key holding the wrong kind of value"
        }
        RequestError::Mistyped(Mistyped::NotANumber) => "value is not an integer or out of range",
        RequestError::Mistyped(Mistyped::Overflow) => "increment or decrement would overflow",
        _ => return format!("{} {} {}: {error}", code.resp, code.id, error.effect().name()),
    };
    redis_line(error, text)
}

/// Clients match on the beginning of Redis's text, so the code and the effect follow it.
fn redis_line(error: &RequestError, text: &str) -> String {
    let code = error.code();
    format!("{} {text} ({} {})", code.resp, code.id, error.effect().name())
}

/// The error, with a command's own text if a value is not a number.
pub(crate) fn not_a_number(error: RequestError, text: &'static str) -> CommandError {
    match error {
        RequestError::Mistyped(Mistyped::NotANumber) => CommandError::Worded(error, text),
        _ => error.into(),
    }
}

impl From<LoginError> for CommandError {
    fn from(error: LoginError) -> Self {
        match error {
            LoginError::Wrong => Self::WrongPassword,
            LoginError::Throttled => Self::LoginThrottled,
            LoginError::Request(error) => Self::Request(error),
        }
    }
}

impl From<CommandError> for Reply {
    fn from(error: CommandError) -> Self {
        Self::Error(error.to_string())
    }
}

pub(crate) type Result<T, E = CommandError> = std::result::Result<T, E>;
pub(crate) type Replied = Result<Reply>;

/// The `what` of an invalid argument whose `why` is a complete error line.
pub(crate) const ERROR_LINE: &str = "script";

pub(crate) fn refused(why: impl ToString) -> CommandError {
    CommandError::Refused(why.to_string())
}

pub(crate) fn wrong_type() -> CommandError {
    RequestError::from(Mistyped::OtherKind).into()
}

/// Corrects an encoded error of one step that becomes the reply of a command that has written.
pub(crate) fn with_unknown_effect(reply: Bytes) -> Bytes {
    const BEFORE: &[u8] = b" not_applied";
    let code = reply.windows(4).position(|it| it == b"MER-").filter(|_| reply.starts_with(b"-"));
    match code.and_then(|at| reply.split_at_checked(at + "MER-0000".len())) {
        Some((head, rest)) if rest.starts_with(BEFORE) => {
            [head, b" unknown", &rest[BEFORE.len()..]].concat().into()
        }
        _ => reply,
    }
}

/// Moves our code behind the position that a script has appended to Redis's text.
pub(crate) fn with_code_last(reply: Bytes) -> Bytes {
    let reordered = reply.strip_prefix(b"-").and_then(|line| {
        let (text, rest) = str::from_utf8(line).ok()?.trim_end().split_once(" (MER-")?;
        let (code, position) = rest.split_once(") script: ")?;
        Some(format!("-{text} script: {position} (MER-{code})\r\n"))
    });
    reordered.map_or(reply, Bytes::from)
}
