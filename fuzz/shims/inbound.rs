//! The libFuzzer entry point of the `inbound` target.
#![no_main]

#[global_allocator]
static MEMORY: peak_alloc::PeakAlloc = peak_alloc::PeakAlloc;

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    replink_fuzz::inbound::run_measured(data, || MEMORY.current_usage());
});
