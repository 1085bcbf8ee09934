//! The warning that goes with a speed which an unoptimized build has measured.

/// Returns the warning for the figures of `subcommand`, or `None` in an optimized build.
pub(crate) fn unoptimized_warning(subcommand: &str) -> Option<String> {
    // No `cfg` gives the level of optimization. Of our profiles, only the unoptimized one has debug
    // assertions.
    cfg!(debug_assertions).then(|| {
        format!(
            "this build is unoptimized, so its speed says little; use: cargo run --release -- {subcommand}"
        )
    })
}
