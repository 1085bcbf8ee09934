//! Checks that `include/replink.h` declares everything that the Rust sources export.

use std::fs;
use std::path::Path;

/// Catches a source file that is missing from the generator's list, in the package `replink-c-header`.
#[test]
fn header_declares_every_function_and_struct() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let header = fs::read_to_string(package.join("include/replink.h")).unwrap();
    let mut functions = 0;
    for source in fs::read_dir(package.join("src")).unwrap() {
        let text = fs::read_to_string(source.unwrap().path()).unwrap();
        for declared in text.split("extern \"C\" fn ").skip(1) {
            let Some(name) = declared.split('(').next().filter(|name| name.starts_with("replink_")) else {
                continue;
            };
            functions += 1;
            assert!(header.contains(&format!(" {name}(")) || header.contains(&format!("*{name}(")), "{name}");
        }
        for declared in text.split("pub struct ").skip(1) {
            let name: String = declared.chars().take_while(char::is_ascii_alphanumeric).collect();
            assert!(
                !name.starts_with("Replink")
                    || header.contains(&format!("}} {name};"))
                    || header.contains(&format!("typedef struct {name} {name};")),
                "{name}"
            );
        }
    }
    assert!(functions > 25, "too few functions were found in src");
}
