//! The libFuzzer entry point of the `exchange` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    replink_fuzz::exchange::run(data);
});
