
/// The run-time switch that `replink-mutants` appends to the `lib.rs` of each mutated package. Because this
/// file is appended, it cannot start with a module comment.
mod mutants_switch {
    extern crate std;

    use self::std::collections::BTreeSet;
    use self::std::env::{var, var_os};
    use self::std::io::Write as _;
    use self::std::sync::{Mutex, OnceLock};

    /// The number of the active mutant, or 0 for none.
    static ON: OnceLock<u32> = OnceLock::new();
    /// The mutants that this process has reached. They are tracked only if `REPLINK_MUTANTS_ASKED` names a
    /// file to log them to.
    static ASKED: OnceLock<Option<Mutex<BTreeSet<u32>>>> = OnceLock::new();

    pub fn mutated(number: u32) -> bool {
        if let Some(asked) = ASKED.get_or_init(|| var_os("REPLINK_MUTANTS_ASKED").map(|_| Mutex::default())) {
            if asked.lock().unwrap_or_else(|poisoned| poisoned.into_inner()).insert(number) {
                let path = var_os("REPLINK_MUTANTS_ASKED").unwrap();
                let mut file = std::fs::OpenOptions::new().append(true).create(true).open(path).unwrap();
                file.write_all(std::format!("{number}\n").as_bytes()).unwrap();
            }
        }
        number == *ON.get_or_init(|| var("REPLINK_MUTANT").map_or(0, |on| on.parse().unwrap()))
    }
}
pub(crate) use mutants_switch::mutated;
