//! One way through a world that is too large to search, drawn from a seed.

use std::fmt::Write;

use meridian_base::random::SplitMix64;

use super::explore::{Input, Protocol};

/// Steps of a walk, at most.
const STEPS: u64 = 4_000;

/// Walks until nothing is left to do, and fails with the way if something was seen that must not
/// be.
pub(crate) fn walk<P: Protocol>(protocol: &P, seed: u64) -> Result<P::History, String> {
    let mut dice = SplitMix64::new(seed);
    let mut below = |bound: usize| usize::try_from(dice.up_to(bound as u64 - 1)).unwrap();
    let (mut parts, mut history) = protocol.begin();
    let mut messages: Vec<(usize, P::Message)> = Vec::new();
    let mut way = String::new();
    for _ in 0..STEPS {
        let (at, input) = if messages.is_empty() || below(8) == 0 {
            let at = below(parts.len());
            let own = u16::try_from(below(usize::from(protocol.own_inputs(at).max(1)))).unwrap();
            if protocol.is_rare(at, own) && below(40) != 0 {
                continue;
            }
            (at, Input::Own(own))
        } else {
            let which = below(messages.len());
            let fate = below(20);
            let (at, message) = messages[which].clone();
            if fate != 0 {
                messages.swap_remove(which);
            }
            if fate == 1 {
                continue;
            }
            (at, Input::Message(message))
        };
        let told = format!("{at} gets {input:?}");
        let mut effects = protocol.step(at, &parts[at], input);
        if effects.is_empty() {
            continue;
        }
        let _ = writeln!(way, "  {told}");
        let effect = effects.swap_remove(below(effects.len()));
        parts[at] = effect.part;
        messages.extend(effect.sent);
        for note in &effect.notes {
            history = protocol
                .see(&history, note)
                .map_err(|why| format!("seed {seed}: {why}, after:\n{way}"))?;
        }
    }
    Ok(history)
}
