//! Microbenchmarks for replink. Run them with `cargo bench -p replink-benches`.
//!
//! Timings are informational and never fail CI; compare them only within one run on a quiet machine. CI
//! checks the instruction counts from the `instructions` binary instead.
//!
//! The comparison with other transports is the `replink-workloads` package in `benches/workloads`.
