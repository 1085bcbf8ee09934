//! The libFuzzer entry point of the `acceptor` target.
#![no_main]

use libfuzzer_sys::Corpus;

libfuzzer_sys::fuzz_target!(|data: &[u8]| -> Corpus {
    let reached = replink_fuzz::acceptor::run(data);
    // A sweep is too slow to mutate, and its coverage would hide that of the inputs that are worth mutating.
    if reached.swept > 0 { Corpus::Reject } else { Corpus::Keep }
});
