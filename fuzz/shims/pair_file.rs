//! The libFuzzer entry point of the `pair_file` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    replink_fuzz::pair_file::run(data);
});
