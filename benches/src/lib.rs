//! Code that the benchmarks share. The comparison with other transports is in `benches/workloads`.

mod spread;

pub use spread::Spread;
