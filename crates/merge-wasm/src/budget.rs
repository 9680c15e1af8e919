//! A module's own fuel and memory settings, and the limits that they give for an input.
//!
//! The settings are a module's last custom section, or the last line of JavaScript
//! (`docs/formats/merge-package.md`). They are thus part of its hash, so all nodes apply the same
//! limits to a version.

use crate::{Limits, is_javascript};

/// The section's id, its size, and its name with that name's length.
const HEADER: &[u8] = b"\x00\x22\x11meridian.limits.1";

/// The length of the four settings that follow the header.
const BODY_BYTES: usize = 16;

/// What precedes the settings in JavaScript, where each is eight hexadecimal digits.
const COMMENT: &[u8] = b"\n//# meridian.limits.1=";

const MILLION: u64 = 1_000_000;
/// Covers serde JSON with ordered collections, which takes about 1,200.
const DEFAULT_FUEL_PER_BYTE: u32 = 2_000;
const DEFAULT_MEMORY_PER_BYTE: u32 = 128;

/// No setting raises the limits of a merge above these.
const MAX_FUEL: u64 = 200_000 * MILLION;
const MAX_MEMORY_BYTES: usize = 2 << 30;

/// The fuel and memory of a module or script. A merge gets so much per input byte, but at least
/// the minimum. `None` selects the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Budget {
    /// The minimum fuel, in millions of units.
    pub min_fuel_millions: Option<u32>,
    /// Units of fuel per input byte.
    pub fuel_per_byte: Option<u32>,
    /// The minimum memory limit, in MiB.
    pub min_memory_mb: Option<u32>,
    /// Bytes of memory per input byte.
    pub memory_per_byte: Option<u32>,
}

impl Budget {
    /// The settings that a module carries.
    #[must_use]
    pub fn of(module: &[u8]) -> Self {
        split(module).map(|(_, budget)| budget).unwrap_or_default()
    }

    /// The module with these settings in place of its own. Rules are returned unchanged.
    #[must_use]
    pub fn attach(self, module: &[u8]) -> Vec<u8> {
        let mut module = split(module).map_or(module, |(code, _)| code).to_vec();
        if self == Self::default() {
            return module;
        }
        let Self { min_fuel_millions, fuel_per_byte, min_memory_mb, memory_per_byte } = self;
        let settings = [min_fuel_millions, fuel_per_byte, min_memory_mb, memory_per_byte];
        let settings = settings.map(Option::unwrap_or_default);
        if module.starts_with(b"\0asm") {
            module.extend(HEADER);
            module.extend(settings.map(u32::to_le_bytes).concat());
        } else if is_javascript(&module) {
            module.extend(COMMENT);
            module.extend(settings.map(|setting| format!("{setting:08x}")).concat().into_bytes());
        }
        module
    }

    /// Takes the missing settings from `other`.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self {
            min_fuel_millions: self.min_fuel_millions.or(other.min_fuel_millions),
            fuel_per_byte: self.fuel_per_byte.or(other.fuel_per_byte),
            min_memory_mb: self.min_memory_mb.or(other.min_memory_mb),
            memory_per_byte: self.memory_per_byte.or(other.memory_per_byte),
        }
    }

    /// The fuel and the memory per input byte, with the defaults applied.
    #[must_use]
    pub fn rates(self) -> (u32, u32) {
        (
            self.fuel_per_byte.unwrap_or(DEFAULT_FUEL_PER_BYTE),
            self.memory_per_byte.unwrap_or(DEFAULT_MEMORY_PER_BYTE),
        )
    }

    /// The limits for an input of `bytes`. `base` has the default minimums.
    pub(crate) fn limits(self, base: Limits, bytes: usize) -> Limits {
        let (fuel_rate, memory_rate) = self.rates();
        let fuel = self.min_fuel_millions.map_or(base.fuel, |it| u64::from(it) * MILLION);
        let memory = self.min_memory_mb.map(|it| (it as usize).saturating_mul(1 << 20));
        let memory = memory.unwrap_or(base.memory_bytes);
        Limits {
            fuel: fuel.max((bytes as u64).saturating_mul(fuel_rate.into())).min(MAX_FUEL),
            memory_bytes: memory
                .max(bytes.saturating_mul(memory_rate as usize))
                .min(MAX_MEMORY_BYTES),
            output_bytes: base.output_bytes.max(bytes.saturating_mul(2).min(base.input_bytes)),
            ..base
        }
    }
}

/// Separates a module from its settings, if it has any.
fn split(module: &[u8]) -> Option<(&[u8], Budget)> {
    let (code, settings): (&[u8], Vec<u32>) = if is_javascript(module) {
        let (rest, body) = module.split_last_chunk::<{ 2 * BODY_BYTES }>()?;
        let read = |digits: &[u8]| u32::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok();
        (rest.strip_suffix(COMMENT)?, body.chunks(8).map(read).collect::<Option<Vec<u32>>>()?)
    } else {
        let (rest, body) = module.split_last_chunk::<BODY_BYTES>()?;
        let settings = body.as_chunks().0.iter().map(|bytes| u32::from_le_bytes(*bytes));
        (rest.strip_suffix(HEADER)?, settings.collect())
    };
    let mut settings = settings.into_iter();
    let mut next = || settings.next().filter(|&setting| setting > 0);
    let budget = Budget {
        min_fuel_millions: next(),
        fuel_per_byte: next(),
        min_memory_mb: next(),
        memory_per_byte: next(),
    };
    Some((code, budget))
}
