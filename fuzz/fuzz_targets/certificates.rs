//! libFuzzer's entry to `fuzzing::certificates::run`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzzing::certificates::run(data));
