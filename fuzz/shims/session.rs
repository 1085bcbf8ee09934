//! The libFuzzer entry point of the `session` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    replink_fuzz::session::run(data);
});
