//! The header in `include` says what the sources say.

use std::fs;
use std::path::Path;

/// Set to write the header anew, after a deliberate change.
const UPDATE_VARIABLE: &str = "UPDATE_HEADER";

/// In the order in which someone reads them for the first time.
const SOURCES: [&str; 9] =
    ["status", "config", "node", "shard", "event", "header", "body", "handle", "stats"];

#[test]
fn it_is_what_the_sources_say() {
    let package = Path::new(env!("CARGO_MANIFEST_DIR"));
    let config = cbindgen::Config::from_file(package.join("cbindgen.toml")).unwrap();
    let mut builder = cbindgen::Builder::new().with_config(config);
    for source in SOURCES.into_iter().chain(["log"]) {
        builder = builder.with_src(package.join("src").join(source).with_extension("rs"));
    }
    let mut made = Vec::new();
    builder.generate().unwrap().write(&mut made);
    let (made, path) = (String::from_utf8(made).unwrap(), package.join("include/replink.h"));
    if std::env::var_os(UPDATE_VARIABLE).is_some() {
        fs::write(&path, &made).unwrap();
    }
    let found = fs::read_to_string(&path).unwrap_or_default();
    assert!(found == made, "{} is not up to date: {UPDATE_VARIABLE}=1 writes it", path.display());
}

/// A source that is not among them would be missing in the header.
#[test]
fn every_function_and_every_struct_is_in_it() {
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
    assert!(functions > 25, "looked in the wrong place");
}
