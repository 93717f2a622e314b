//! libFuzzer's entry to `fuzzing::backup_file::run`.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| fuzzing::backup_file::run(data));
