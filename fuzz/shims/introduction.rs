//! The libFuzzer entry point of the `introduction` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    replink_fuzz::introduction::run(data);
});
