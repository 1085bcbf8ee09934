//! Loads the inputs that the tests pass to the targets.

use std::fs;
use std::path::Path;

#[path = "../../examples/seeds/main.rs"]
#[allow(dead_code, reason = "only the example writes the seeds to disk")]
mod seeds;

/// Returns the committed corpus of `target` and its seeds.
pub fn inputs(target: &str) -> [Vec<Vec<u8>>; 2] {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../corpus").join(target);
    let files = fs::read_dir(folder).expect("a corpus");
    let mut files: Vec<_> = files.map(|file| file.expect("a file").path()).collect();
    files.retain(|file| !is_ignored(file));
    files.sort();
    let corpus = files.into_iter().map(|file| fs::read(file).expect("an input")).collect();
    let (_, seeds) = seeds::seeds().into_iter().find(|(name, _)| *name == target).expect("seeds");
    [corpus, seeds]
}

/// Whether `file` is named by a bare SHA-1, as libFuzzer's new inputs are. Git ignores such files, so a test
/// must not depend on them.
fn is_ignored(file: &Path) -> bool {
    let name = file.file_name().expect("a file name").as_encoded_bytes();
    name.len() == 40 && name.iter().all(u8::is_ascii_hexdigit)
}
