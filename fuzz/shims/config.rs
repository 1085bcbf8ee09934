//! The libFuzzer entry point of the `config` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    replink_fuzz::config::run(data);
});
