//! Feeds bytes to the RESP parser and to the parsers of the commands.

use std::collections::VecDeque;
use std::net::Ipv4Addr;
use std::sync::{Arc, LazyLock};

use bytes::{Bytes, BytesMut};
use meridian_front::{DoorsOptions, Front, Password, PipelineOrder};
use meridian_service::{CallContext, Outcome, Request, RequestError, Service, Serving};
use meridian_telemetry::{Metrics, ScriptMetrics};
use parking_lot::Mutex;

use super::executor::Executor;
use crate::codec::args::Args;
use crate::codec::frame::{Frame, FrameLimits, Parser};
use crate::codec::program;
use crate::commands::session::Session;
use crate::commands::shared::Shared;

/// The other limits keep a command below `command_bytes`, whose check depends on the reads.
const LIMITS: FrameLimits =
    FrameLimits { args: 32, arg_bytes: 256, inline_bytes: 512, command_bytes: 16 << 10 };

/// The commands before the first error, and whether there is one.
fn parse<'a>(reads: impl Iterator<Item = &'a [u8]>) -> (Vec<Vec<Bytes>>, bool) {
    let (mut parser, mut input) = (Parser::default(), BytesMut::new());
    let (mut commands, mut spans) = (Vec::new(), Vec::new());
    for read in reads {
        input.extend_from_slice(read);
        loop {
            let frame = match parser.next(&input, &LIMITS) {
                Ok(Some(frame)) => frame,
                Ok(None) => break,
                Err(_) => return (commands, true),
            };
            let block = input.split_to(parser.whole()).freeze();
            parser.cut(&mut spans);
            match frame {
                Frame::Array(_) => {
                    commands.push(spans.iter().map(|span| block.slice(span.clone())).collect());
                }
                Frame::Inline(words) => commands.push(words),
                Frame::Empty => {}
            }
        }
    }
    (commands, false)
}

/// Parses a stream, whose first byte chooses how it is split into reads.
///
/// # Panics
/// To report a finding.
pub fn fuzz(bytes: &[u8]) {
    // Programs and key contents arrive from other nodes.
    drop(program::decode(Bytes::copy_from_slice(bytes)));
    drop(program::decode_contents(Bytes::copy_from_slice(bytes)));

    let Some((read_bytes, bytes)) = bytes.split_first() else { return };
    let parsed = parse(std::iter::once(bytes));
    assert_eq!(parse(bytes.chunks(usize::from(*read_bytes).max(1))), parsed);
    static EXECUTOR: LazyLock<Executor> = LazyLock::new(|| offline_executor(Arc::default(), None));
    let Ok(mut session) = Session::new(1, false, &EXECUTOR.shared) else { return };
    for words in &parsed.0 {
        session.principal = EXECUTOR.front.authenticator().anonymous(Ipv4Addr::LOCALHOST.into());
        if let Ok(spec) = EXECUTOR.admit(&mut session, Args::Words(words)) {
            drop(EXECUTOR.parse(&mut session, spec, Args::Words(words)));
        }
    }
}

/// A service that records its requests and gives prepared results. After those it fails.
#[derive(Default)]
pub(crate) struct Recorder {
    pub(crate) requests: Mutex<Vec<Request>>,
    pub(crate) results: Mutex<VecDeque<Result<Outcome, RequestError>>>,
}

impl Service for Recorder {
    fn call(&self, _: CallContext, request: Request) -> Serving<'_> {
        self.requests.lock().push(request);
        let result = self.results.lock().pop_front();
        Box::pin(std::future::ready(result.unwrap_or(Err(RequestError::Stopping))))
    }
}

pub(crate) fn offline_executor(service: Arc<Recorder>, password: Option<Password>) -> Executor {
    let options = Arc::new(DoorsOptions { password, ..DoorsOptions::default() });
    let front = Front::new(service, Metrics::new().requests().clone(), options.clone());
    let shared = Arc::new(Shared::new(options, ScriptMetrics::default()));
    Executor::new(front, shared, PipelineOrder::default())
}

#[cfg(test)]
mod tests {
    use meridian_base::random::SplitMix64;

    const SAMPLES: [&[u8]; 4] = [
        b"\x03*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$2\r\nvv\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\n",
        b"\x01MULTI\nZADD z NX 1.5 \"a\\x41\" 2 'b'\nZRANGE z (1 +inf BYSCORE LIMIT 0 9\nEXEC\n",
        b"\x09HELLO 3 AUTH ann pw\nSESSION TOKEN new,Yg\nSCAN 7 MATCH a[b-c]* COUNT 5\nRESET\n",
        b"\x02SETRANGE k 99 v\nEXPIRE k 100 GT\nZUNION 2 a b WEIGHTS 1 2\nCOMMAND GETKEYS DEL a\n",
    ];

    #[test]
    fn damaged_samples_cause_no_finding() {
        let mut random = SplitMix64::new(38);
        for sample in SAMPLES.iter().cycle().take(3_000) {
            let mut bytes = sample.to_vec();
            for _ in 0..random.index(4) {
                let at = random.index(bytes.len());
                let new = [random.next_u64().to_be_bytes()[0], bytes[random.index(bytes.len())]];
                bytes.splice(at..at + random.index(2), new.get(random.index(3)).copied());
            }
            super::fuzz(&bytes);
        }
    }
}
