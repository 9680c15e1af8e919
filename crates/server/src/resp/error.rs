//! Why a command was refused, in Redis's words where Redis has them.

use meridian_service::{Effect, Mistyped, RequestError};

use super::keys::MAX_COLLECTION_BYTES;
use super::reply::Reply;
use crate::access::LoginError;
use crate::codes;

/// A command that was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum CommandError {
    /// The options do not fit together.
    #[error("ERR syntax error")]
    Syntax,
    /// A number was expected.
    #[error("ERR value is not an integer or out of range")]
    NotANumber,
    /// A number was expected, whole or not.
    #[error("ERR value is not a valid float")]
    NotAFloat,
    /// One end of a range of scores is no number.
    #[error("ERR min or max is not a float")]
    NotARange,
    /// One end of a range of members has no sign.
    #[error("ERR min or max not valid string range item")]
    NotALexRange,
    /// The number has more bits than Redis shows.
    #[error("ERR increment or decrement would overflow")]
    Overflow,
    /// An expiry that is zero, negative or too large.
    #[error("ERR invalid expire time in '{0}' command")]
    Expiry(&'static str),
    /// Too few or too many arguments.
    #[error("ERR wrong number of arguments for '{0}' command")]
    Arity(String),
    /// No such command.
    #[error("ERR unknown command '{name}', with args beginning with: {args}")]
    Unknown {
        /// As it was given, cut to 128 bytes.
        name: String,
        /// The first arguments, each quoted.
        args: String,
    },
    /// No such part of a command.
    #[error("ERR unknown subcommand '{subcommand}'. Try {command} HELP.")]
    UnknownPart {
        /// The command.
        command: &'static str,
        /// As it was given.
        subcommand: String,
    },
    /// The connection listens to channels, in a dialect in which answers look like messages.
    #[error(
        "ERR Can't execute '{0}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are \
         allowed in this context"
    )]
    OnlyListens(&'static str),
    /// The connection has not shown the password.
    #[error("NOAUTH Authentication required.")]
    NoAuth,
    /// `HELLO` before the password was shown.
    #[error(
        "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO \
         <proto> AUTH <user> <pass> option can be used to authenticate the client and select the \
         RESP protocol version at the same time"
    )]
    NoAuthHello,
    /// The password is wrong.
    #[error("WRONGPASS invalid username-password pair or user is disabled.")]
    WrongPassword,
    /// Too many logins have failed.
    #[error("ERR {} not_applied: {}", codes::LOGIN_THROTTLED.id, LoginError::Throttled)]
    LoginThrottled,
    /// There is no password.
    #[error(
        "ERR AUTH <password> called without any password configured for the default user. Are you \
         sure your configuration is correct?"
    )]
    NoPassword,
    /// A dialect that is not spoken.
    #[error("NOPROTO unsupported protocol version")]
    NoProtocol,
    /// Anything else that is wrong with the command.
    #[error("ERR {0}")]
    Refused(String),
    /// From the service: the catalogue's id, what happened to the data, the sentence.
    #[error("{}", said(_0))]
    Request(#[from] RequestError),
    /// Some keys of a command with many failed, the others did not.
    #[error(
        "{} {} {}: {failed} of {of} keys failed, the first: {error}",
        error.code().resp, error.code().id, effect.name()
    )]
    Partly {
        /// The first failure.
        error: RequestError,
        /// What the command as a whole did.
        effect: Effect,
        /// How many keys failed.
        failed: usize,
        /// How many keys there were.
        of: usize,
    },
    /// A command reads a whole collection, and this one has more than it may.
    #[error(
        "{}: the collection exceeds the limit of {MAX_COLLECTION_BYTES} bytes for a single read; \
         page through it with SSCAN, HSCAN or ZSCAN",
        too_large()
    )]
    TooLarge,
    /// A command behind `MULTI` was refused, so none is done.
    #[error("EXECABORT Transaction discarded because of previous errors.")]
    NoTransaction,
    /// The commands behind `MULTI` are no single step in this table, so none is done.
    #[error("EXECABORT Transaction discarded: {0}")]
    Discarded(String),
    /// A `MULTI` block has a command that needs several slots in one step.
    #[error(
        "CROSSSLOT Transaction discarded: the keys of {0} must be in one hash slot and database; \
         give them the same hash tag, as in {{user1}}:a and {{user1}}:b"
    )]
    CrossSlot(String),
    /// A command can run only as one transaction.
    #[error(
        "CROSSSLOT The keys of {0} must be in one hash slot; give them the same hash tag, as in \
         {{user1}}:a and {{user1}}:b"
    )]
    NotOneSlot(&'static str),
    /// The service gave another kind of answer.
    #[error("ERR {} unknown: internal error: unexpected response type", codes::BUG.id)]
    OtherOutcome,
}

impl CommandError {
    /// The error as the reason why a whole transaction was aborted.
    pub(super) fn into_request(self) -> RequestError {
        match self {
            Self::Request(error) | Self::Partly { error, .. } => error,
            Self::TooLarge => RequestError::AnswerFull { limit: MAX_COLLECTION_BYTES },
            Self::Refused(why) => RequestError::InvalidArgument { what: "command", why },
            other => RequestError::InvalidArgument { what: "command", why: other.to_string() },
        }
    }
}

fn too_large() -> String {
    let error = RequestError::AnswerFull { limit: MAX_COLLECTION_BYTES };
    let code = error.code();
    format!("{} {} {}", code.resp, code.id, error.effect().name())
}

/// The sentence in Redis's words, where it has the same refusal: people and programs know them.
fn said(error: &RequestError) -> String {
    let code = error.code();
    let why = match error {
        RequestError::InvalidArgument { what: super::script::ERROR_LINE, why } => {
            return why.clone();
        }
        RequestError::Mistyped(Mistyped::OtherKind) => {
            "Operation against a key holding the wrong kind of value".to_owned()
        }
        RequestError::Mistyped(Mistyped::NotANumber) => {
            "value is not an integer or out of range".to_owned()
        }
        RequestError::Mistyped(Mistyped::Overflow) => {
            "increment or decrement would overflow".to_owned()
        }
        other => other.to_string(),
    };
    format!("{} {} {}: {why}", code.resp, code.id, error.effect().name())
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
