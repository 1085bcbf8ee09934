//! Tests that founders whose files list different replicas do not found a cluster.

use super::{Cluster, TIMEOUT, shared, wait_for};

const SECRETS: &str = "shared_secret_file = \"cluster.key\"";

#[test]
fn founders_wait_until_their_lists_agree() {
    let _slot = shared();
    let mut cluster = Cluster::prepare(3, "");
    // Two of three are a majority, and so are two of two.
    cluster.configure_with(0, SECRETS, &[1, 0]);
    cluster.launch_founding(0);
    cluster.launch_founding(1);
    for (id, other) in [(0, 1), (1, 0)] {
        let warning = format!("replica {other} lists other founders");
        wait_for(&warning, TIMEOUT, || cluster.log(id).contains(&warning).then_some(()));
    }
    assert!([0, 1].iter().all(|&id| cluster.data(id).join("probation").exists()));

    cluster.stop(0);
    cluster.configure_with(0, SECRETS, &[2, 1, 0]);
    cluster.launch_founding(0);
    cluster.launch_founding(2);
    cluster.wait_until_healthy(&[0, 1, 2]);
}
