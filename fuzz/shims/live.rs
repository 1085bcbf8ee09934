//! The libFuzzer entry point of the `live` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    replink_fuzz::live::run(data);
});
