//! The libFuzzer entry point of the `empty_log` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    replink_fuzz::empty_log::run(data);
});
