//! `meridian_lsm::fuzzing::segment`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| meridian_lsm::fuzzing::segment(bytes));
