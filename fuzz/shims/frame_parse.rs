//! The libFuzzer entry point of the `frame_parse` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    replink_fuzz::frame_parse::run(data);
});
