//! `meridian_server::fuzzing::credentials`.

#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| meridian_server::fuzzing::credentials(bytes));
