//! The libFuzzer entry point of the `dialer` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    replink_fuzz::dialer::run(data);
});
