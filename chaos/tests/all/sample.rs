//! Selects the part of a long list that one test run covers.

/// Every `step`th item, from an offset that `MERIDIAN_SAMPLE` chooses; with `all`, every item.
#[allow(clippy::print_stdout, reason = "the output of a failed test names its sample")]
pub(crate) fn one_in<T>(step: u64, items: impl Iterator<Item = T>) -> Vec<T> {
    let sample = std::env::var_os("MERIDIAN_SAMPLE").unwrap_or_else(|| "0".into());
    let sample = sample.to_string_lossy();
    println!("MERIDIAN_SAMPLE={sample}");
    if sample == "all" {
        return items.collect();
    }
    let seed: u64 = sample.parse().expect("MERIDIAN_SAMPLE is a number or `all`");
    items.zip(0u64..).filter(|(_, at)| at % step == seed % step).map(|(item, _)| item).collect()
}
