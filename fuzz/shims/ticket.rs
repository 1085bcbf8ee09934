//! The libFuzzer entry point of the `ticket` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    replink_fuzz::ticket::run(data);
});
