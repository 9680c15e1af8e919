//! `meridian_server::fuzzing::resp`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| meridian_server::fuzzing::resp(bytes));
