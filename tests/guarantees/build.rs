//! Runs more tests at once than the machine has cores, because they mostly wait. `--test-threads` overrides
//! this.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    // Cargo also sets this variable when it runs the tests.
    println!("cargo::rustc-env=RUST_TEST_THREADS=16");
}
