//! Checks that `include/replink.h` matches the Rust sources.

use std::fs;
use std::path::Path;

/// Set this variable to regenerate the header.
const UPDATE_VARIABLE: &str = "UPDATE_HEADER";

/// The source files, in the order in which their items appear in the header.
const SOURCES: [&str; 9] =
    ["status", "config", "node", "shard", "event", "header", "body", "handle", "stats"];

#[test]
fn header_is_up_to_date() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let config = cbindgen::Config::from_file(package.join("cbindgen.toml")).unwrap();
    let mut builder = cbindgen::Builder::new().with_config(config);
    for source in SOURCES.into_iter().chain(["log"]) {
        builder = builder.with_src(package.join("src").join(source).with_extension("rs"));
    }
    let mut generated = Vec::new();
    builder.generate().unwrap().write(&mut generated);
    let (generated, path) = (String::from_utf8(generated).unwrap(), package.join("include/replink.h"));
    if std::env::var_os(UPDATE_VARIABLE).is_some() {
        fs::write(&path, &generated).unwrap();
    }
    let found = fs::read_to_string(&path).unwrap_or_default();
    assert!(found == generated, "{} is not up to date: {UPDATE_VARIABLE}=1 writes it", path.display());
}

/// Catches a source file that is missing from `SOURCES`.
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
