//! The libFuzzer entry point of the `remac` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    replink_fuzz::remac::run(data);
});
