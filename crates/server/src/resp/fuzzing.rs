//! Feeds bytes to the RESP parser and to the parsers of the commands.

use std::net::Ipv4Addr;

use bytes::{Bytes, BytesMut};
use meridian_types::Millis;

use super::args::Args;
use super::command::{Desk, understand};
use super::frame::{Frame, FrameLimits, Parser};
use super::program;
use super::session::Session;
use crate::DoorsOptions;
use crate::access::Authenticator;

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

pub(crate) fn stream(bytes: &[u8]) {
    // Programs and key contents arrive from other nodes.
    drop(program::decode(Bytes::copy_from_slice(bytes)));
    drop(program::decode_contents(Bytes::copy_from_slice(bytes)));

    let Some((read_bytes, bytes)) = bytes.split_first() else { return };
    let parsed = parse(std::iter::once(bytes));
    assert_eq!(parse(bytes.chunks(usize::from(*read_bytes).max(1))), parsed);

    let options = DoorsOptions::default();
    let Ok(mut session) = Session::new(1, false, &options) else { return };
    let principal = Authenticator::new(None).anonymous(Ipv4Addr::LOCALHOST.into());
    let (clients, channels, slow) = Default::default();
    let mut desk = Desk {
        session: &mut session,
        options: &options,
        clients: &clients,
        channels: &channels,
        slow: &slow,
        now: &|| Millis(1 << 40),
        listener: &mut None,
        transaction: &mut None,
    };
    for words in &parsed.0 {
        desk.session.principal.clone_from(&principal);
        drop(understand(&mut desk, Args::Words(words)));
    }
}
