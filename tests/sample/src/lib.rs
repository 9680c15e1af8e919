//! Selects the part of an exhaustive test that one run covers.

/// The seed in `MERIDIAN_SAMPLE`, which defaults to 0, or `None` if that says `all`.
///
/// # Panics
/// The variable has another value.
#[must_use]
#[allow(clippy::print_stdout, reason = "the output of a failed test names its sample")]
#[expect(clippy::disallowed_methods, reason = "the test command chooses the sample")]
pub fn seed() -> Option<u64> {
    let sample = std::env::var("MERIDIAN_SAMPLE").unwrap_or_else(|_| "0".to_owned());
    println!("MERIDIAN_SAMPLE={sample}");
    (sample != "all").then(|| sample.parse().expect("MERIDIAN_SAMPLE is a number or `all`"))
}

/// Every `step`th item, from an offset that the [`seed`] chooses. Without a seed, every item.
pub fn one_in<T>(step: u64, items: impl IntoIterator<Item = T>) -> Vec<T> {
    let seed = seed();
    let is_chosen = |index: u64| seed.is_none_or(|seed| index % step == seed % step);
    (0..).zip(items).filter(|(index, _)| is_chosen(*index)).map(|(_, item)| item).collect()
}

/// How many of a costly property test's `all` cases to run. `tests/environment` seeds them by the sample.
#[must_use]
pub fn cases(all: u32) -> u32 {
    if seed().is_some() { all.div_ceil(4) } else { all }
}
