//! The libFuzzer entry point of the `acceptor` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    replink_fuzz::acceptor::run(data);
});
