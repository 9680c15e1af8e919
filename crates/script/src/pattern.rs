//! Lua's pattern matching, with its steps charged to the script's budget.
//!
//! Lua's own matcher cannot be interrupted, can take exponential time and can overflow the stack.

use std::ops::Range;

use mlua::Result;

use crate::error::fail;
use crate::meter::Meter;

const MAX_CAPTURES: usize = 32;
const MAX_DEPTH: usize = 200;
const STEPS_PER_CHARGE: usize = 1_024;

#[derive(Clone, Debug)]
pub(crate) enum Capture {
    /// Its `)` has not been reached.
    Open(usize),
    Text(Range<usize>),
    /// `()`.
    Position(usize),
}

/// Finds the first match at or after `from`, and returns it with its captures.
pub(crate) fn find(
    meter: &Meter,
    text: &[u8],
    pattern: &[u8],
    from: usize,
) -> Result<Option<(Range<usize>, Vec<Capture>)>> {
    let (pattern, last) = pattern.strip_prefix(b"^").map_or((pattern, text.len()), |it| (it, from));
    let mut matcher = Matcher { meter, text, captures: Vec::new(), steps: 0, depth: 0 };
    for start in from..=last {
        if let Some(end) = matcher.descend(start, pattern)? {
            return Ok(Some((start..end, matcher.captures)));
        }
    }
    Ok(None)
}

struct Matcher<'a> {
    meter: &'a Meter,
    text: &'a [u8],
    captures: Vec<Capture>,
    /// Steps that are not charged yet.
    steps: usize,
    depth: usize,
}

/// The end of a match.
type Matched = Result<Option<usize>>;

impl Matcher<'_> {
    fn step(&mut self, steps: usize) -> Result<()> {
        self.steps += steps;
        if self.steps >= STEPS_PER_CHARGE {
            self.meter.charge(std::mem::take(&mut self.steps) as u64)?;
        }
        Ok(())
    }

    /// Matches the rest of a pattern. A failure leaves the captures unchanged.
    fn descend(&mut self, at: usize, pattern: &[u8]) -> Matched {
        if self.depth == MAX_DEPTH {
            return fail("pattern too complex");
        }
        self.depth += 1;
        let matched = self.sequence(at, pattern);
        self.depth -= 1;
        matched
    }

    fn sequence(&mut self, mut at: usize, mut pattern: &[u8]) -> Matched {
        loop {
            self.step(1)?;
            let (next, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.open(Capture::Position(at), at, rest),
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest),
                [b')', rest @ ..] => return self.close(at, rest),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return fail("unbalanced pattern"),
                [b'%', b'f', rest @ ..] => {
                    let (set, rest) = split_class(rest)?;
                    (self.frontier(at, set)?, rest)
                }
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.back_reference(at, *digit)?, rest),
                _ => match split_class(pattern)? {
                    (class, [b'*', rest @ ..]) => {
                        return self.greedy(at, class, 0..=usize::MAX, rest);
                    }
                    (class, [b'+', rest @ ..]) => {
                        return self.greedy(at, class, 1..=usize::MAX, rest);
                    }
                    (class, [b'?', rest @ ..]) => return self.greedy(at, class, 0..=1, rest),
                    (class, [b'-', rest @ ..]) => return self.lazy(at, class, rest),
                    (class, rest) => (self.accepts(at, class)?.then_some(at + 1), rest),
                },
            };
            let Some(next) = next else { return Ok(None) };
            (at, pattern) = (next, rest);
        }
    }

    fn accepts(&mut self, at: usize, class: &[u8]) -> Result<bool> {
        self.step(class.len())?;
        Ok(self.text.get(at).is_some_and(|byte| in_class(*byte, class)))
    }

    fn greedy(
        &mut self,
        at: usize,
        class: &[u8],
        counts: std::ops::RangeInclusive<usize>,
        rest: &[u8],
    ) -> Matched {
        let mut longest = 0;
        while longest < *counts.end() && self.accepts(at + longest, class)? {
            longest += 1;
        }
        for count in (*counts.start()..=longest).rev() {
            if let Some(end) = self.descend(at + count, rest)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn lazy(&mut self, mut at: usize, class: &[u8], rest: &[u8]) -> Matched {
        loop {
            let matched = self.descend(at, rest)?;
            if matched.is_some() || !self.accepts(at, class)? {
                return Ok(matched);
            }
            at += 1;
        }
    }

    fn open(&mut self, capture: Capture, at: usize, rest: &[u8]) -> Matched {
        if self.captures.len() == MAX_CAPTURES {
            return fail("too many captures");
        }
        self.captures.push(capture);
        let matched = self.descend(at, rest)?;
        if matched.is_none() {
            self.captures.pop();
        }
        Ok(matched)
    }

    fn close(&mut self, at: usize, rest: &[u8]) -> Matched {
        let innermost = self.captures.iter().enumerate().rev().find_map(|(n, it)| match it {
            Capture::Open(start) => Some((n, *start)),
            _ => None,
        });
        let Some((n, start)) = innermost else { return fail("invalid pattern capture") };
        self.captures[n] = Capture::Text(start..at);
        let matched = self.descend(at, rest)?;
        if matched.is_none() {
            self.captures[n] = Capture::Open(start);
        }
        Ok(matched)
    }

    fn balanced(&mut self, at: usize, open: u8, close: u8) -> Matched {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut unclosed = 1usize;
        for end in at + 1..self.text.len() {
            self.step(1)?;
            match self.text[end] {
                byte if byte == close && unclosed == 1 => return Ok(Some(end + 1)),
                byte if byte == close => unclosed -= 1,
                byte => unclosed += usize::from(byte == open),
            }
        }
        Ok(None)
    }

    fn frontier(&mut self, at: usize, set: &[u8]) -> Matched {
        if !set.starts_with(b"[") {
            return fail("missing '[' after '%f' in pattern");
        }
        self.step(set.len())?;
        let is_in = |at: usize| in_class(self.text.get(at).copied().unwrap_or(0), set);
        Ok((!is_in(at.wrapping_sub(1)) && is_in(at)).then_some(at))
    }

    fn back_reference(&mut self, at: usize, digit: u8) -> Matched {
        match digit.checked_sub(b'1').and_then(|n| self.captures.get(usize::from(n))).cloned() {
            Some(Capture::Text(range)) => {
                self.step(range.len())?;
                let end = at + range.len();
                Ok(self.text[at..].starts_with(&self.text[range]).then_some(end))
            }
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open(_)) | None => fail("invalid capture index"),
        }
    }
}

/// Splits off the item that matches one byte: a literal, `.`, `%x` or `[set]`.
fn split_class(pattern: &[u8]) -> Result<(&[u8], &[u8])> {
    let length = match pattern {
        [] => 0,
        [b'%'] => return fail("malformed pattern (ends with '%')"),
        [b'%', ..] => 2,
        [b'[', rest @ ..] => {
            // A `]` in the first position is a member.
            let first = 1 + usize::from(rest.starts_with(b"^"));
            let mut at = first;
            loop {
                at += match pattern.get(at) {
                    None => return fail("malformed pattern (missing ']')"),
                    Some(b']') if at > first => break at + 1,
                    Some(b'%') => 2,
                    Some(_) => 1,
                };
            }
        }
        _ => 1,
    };
    Ok(pattern.split_at(length))
}

fn in_class(byte: u8, class: &[u8]) -> bool {
    match class {
        [b'.'] => true,
        [b'%', name] => in_named_class(byte, *name),
        [b'[', b'^', members @ .., b']'] => !in_set(byte, members),
        [b'[', members @ .., b']'] => in_set(byte, members),
        literal => literal == [byte],
    }
}

fn in_set(byte: u8, mut members: &[u8]) -> bool {
    loop {
        let (is_member, rest) = match members {
            [] => return false,
            [b'%', name, rest @ ..] => (in_named_class(byte, *name), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if is_member {
            return true;
        }
        members = rest;
    }
}

fn in_named_class(byte: u8, name: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == name,
    };
    is_member != name.is_ascii_uppercase()
}
