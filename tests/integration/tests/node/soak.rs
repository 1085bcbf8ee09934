//! A short soak test for descriptor and memory leaks. `just soak` runs a longer one.

use replink_tests::alone::alone;
use replink_tests::skip::skipped;
use replink_tests::soak::Soak;

#[test]
#[ignore = "slow: .ci/run full runs it"]
fn soak_of_links_and_failed_handshakes_leaks_nothing() {
    alone(None, || {
        let mut soak = Soak::new();
        soak.run(200);
        let Some(before) = soak.held() else { return skipped("needs /proc") };
        soak.run(1000);
        let after = soak.held().unwrap();
        assert_eq!(soak.counts(), (1200, 600));
        // One or two descriptors may be about to close at either measurement. A leak in any one kind of cycle
        // would leave about a hundred.
        assert!(after.files <= before.files + 2, "{before:?}, {after:?}");
        // Each leaked link would hold a read-ahead buffer of 128 KiB.
        let grown = after.memory.saturating_sub(before.memory);
        assert!(grown < 8 << 20, "{before:?}, {after:?}");
    });
}
