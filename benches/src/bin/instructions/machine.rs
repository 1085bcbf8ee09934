//! Classifies the machine by the CPU features that affect instruction counts.

/// Returns the name shared by all machines with comparable counts. BLAKE3 and libc select code by CPU feature
/// at run time. Valgrind reports the same features for every CPU that has AVX2.
pub(crate) fn name() -> String {
    format!("{} {} {}", std::env::consts::ARCH, std::env::consts::OS, features())
}

#[cfg(target_arch = "x86_64")]
fn features() -> &'static str {
    if is_x86_feature_detected!("avx512f") && is_x86_feature_detected!("avx512vl") {
        "avx512"
    } else if is_x86_feature_detected!("avx2") {
        "avx2"
    } else if is_x86_feature_detected!("sse4.1") {
        "sse4.1"
    } else {
        "sse2"
    }
}

/// Other architectures have a single class.
#[cfg(not(target_arch = "x86_64"))]
fn features() -> &'static str {
    "all"
}
