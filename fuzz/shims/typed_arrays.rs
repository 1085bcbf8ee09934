//! The libFuzzer entry point of the `typed_arrays` target.
#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    replink_fuzz::typed_arrays::run(data);
});
