//! Checks that the links and test names in the Markdown documents refer to things that exist, and that the
//! pages which other files name exist too.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use replink_tests::packages::root;
use replink_tests::rules::PROTOCOL;

/// Returns the regular files under `directory`, apart from build output.
fn files(directory: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() && !path.ends_with("target") && !path.ends_with(".git") {
            found.extend(files(&path));
        } else if path.is_file() {
            found.push(path);
        }
    }
    found
}

/// Returns the files under `directory` that have this extension, apart from build output.
pub(crate) fn files_with_extension(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let has_extension = |path: &PathBuf| path.extension().is_some_and(|found| found == extension);
    files(directory).into_iter().filter(has_extension).collect()
}

pub(crate) fn markdown_files(directory: &Path) -> Vec<PathBuf> {
    files_with_extension(directory, "md")
}

/// Returns a document's text without its code blocks.
fn prose(document: &Path) -> String {
    fs::read_to_string(document).unwrap().split("```").step_by(2).collect()
}

/// Returns the label and the target of each line of the form `[label]: target`.
fn link_definitions(prose: &str) -> impl Iterator<Item = (&str, &str)> {
    prose.lines().filter_map(|line| line.strip_prefix('[')?.split_once("]: "))
}

/// Returns the targets of the links that point into the repository.
fn local_links(prose: &str) -> impl Iterator<Item = &str> {
    let inline = prose.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let targets = inline.chain(link_definitions(prose).map(|(_, target)| target));
    // A target with `::` is a rustdoc link.
    targets.filter(|target| !target.contains("://") && !target.contains("::") && !target.contains(' '))
}

/// Returns the explicit anchors, and those that GitHub derives from the headings.
fn anchors(prose: &str) -> BTreeSet<String> {
    let headings = prose.lines().filter(|line| line.starts_with('#')).map(|line| {
        let title = line.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        title.chars().filter(|&c| c.is_alphanumeric() || c == '-' || c == '_').collect()
    });
    let explicit = prose.split("<a id=\"").skip(1).filter_map(|rest| rest.split('"').next());
    headings.chain(explicit.map(str::to_owned)).collect()
}

#[test]
fn anchors_are_derived_from_headings() {
    let found = anchors("## `[cluster.auth]`\n### 1.1 Hand-off\n- <a id=\"h-7\"></a>**H-7**");
    assert_eq!(Vec::from_iter(found), ["11-hand-off", "clusterauth", "h-7"]);
}

#[test]
fn every_link_and_anchor_resolves() {
    let mut broken = Vec::new();
    for document in markdown_files(root()) {
        for link in local_links(&prose(&document)) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let target = if file.is_empty() { document.clone() } else { document.with_file_name(file) };
            if !target.exists() || !(anchor.is_empty() || anchors(&prose(&target)).contains(anchor)) {
                broken.push(format!("{}: {link}", document.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

/// Returns the paths of pages in `text` that begin at the repository's root, such as `docs/security.md`.
fn page_paths(text: &str) -> impl Iterator<Item = &str> {
    const DIRECTORIES: [&str; 6] = ["crates/", "deploy/", "docs/", "examples/", "fuzz/", "tests/"];
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"/._-".contains(c));
    // A path may end a sentence.
    let paths = words.map(|word| word.trim_end_matches('.'));
    paths
        .filter(|path| Path::new(path).extension().is_some_and(|extension| extension == "md"))
        .filter(|path| DIRECTORIES.iter().any(|directory| path.starts_with(directory)))
}

#[test]
fn page_paths_are_found_in_comments() {
    let text = "// See `docs/security.md#floods`, ../docs/iggy.md, docs/*.md and deploy/systemd/README.md.";
    assert_eq!(page_paths(text).collect::<Vec<_>>(), ["docs/security.md", "deploy/systemd/README.md"]);
}

/// Comments and the files in `deploy` cannot link to a page, so they give its path.
#[test]
fn every_page_that_another_file_names_exists() {
    // The fixtures are frozen. The guest's paths are those of its container's mounts.
    const EXEMPT: [&str; 2] = ["tests/compat/fixtures", "deploy/systemd/tests/guest"];
    let mut named = 0;
    let mut missing = Vec::new();
    for file in files(root()) {
        // A changelog names pages that are gone.
        if file.ends_with("CHANGELOG.md") || EXEMPT.iter().any(|path| file.starts_with(root().join(path))) {
            continue;
        }
        // A binary file, such as an input of a fuzzer, has no comments.
        let Ok(text) = fs::read_to_string(&file) else { continue };
        for page in page_paths(&text) {
            named += 1;
            if !root().join(page).exists() {
                missing.push(format!("{}: {page}", file.display()));
            }
        }
    }
    assert!(missing.is_empty(), "these pages do not exist: {missing:#?}");
    assert!(named > 50, "found only {named} paths");
}

/// `replink_frame::protocol` shows both documents on one page, where a link to a file leads nowhere.
#[test]
fn rustdoc_replaces_each_link_between_the_protocol_documents() {
    let source = fs::read_to_string(root().join("crates/frame/src/lib.rs")).unwrap();
    for link in local_links(&PROTOCOL).filter(|link| !link.starts_with('#')) {
        let definition = link_definitions(&PROTOCOL).find(|(_, target)| *target == link);
        let (label, _) = definition.unwrap_or_else(|| panic!("the link to {link} needs a label"));
        let (_, anchor) = link.split_once('#').unwrap();
        let replacement = format!("/// [{label}]: #{anchor}\n");
        assert!(source.contains(&replacement), "crates/frame/src/lib.rs lacks {replacement}");
    }
}

/// A published package contains only its own directory.
#[test]
fn documents_in_a_crate_link_only_within_it() {
    let entries = fs::read_dir(root().join("crates")).unwrap().map(|entry| entry.unwrap().path());
    for package in entries.filter(|path| path.is_dir()) {
        for document in markdown_files(&package) {
            let depth = document.strip_prefix(&package).unwrap().components().count();
            for link in local_links(&prose(&document)) {
                assert!(link.matches("../").count() < depth, "{} links to {link}", document.display());
            }
        }
    }
}

/// The document cites tests as a file in code quotes, a colon, and a comma-separated list of test names.
#[test]
fn every_test_in_the_security_claims_exists() {
    let claims = prose(&root().join("docs/internals/security-claims.md"));
    let pieces: Vec<&str> = claims.split('`').collect();
    let (mut cited, mut missing) = (0, Vec::new());
    let mut file = None;
    for &[separator, code] in pieces.as_chunks().0 {
        if Path::new(code).extension().is_some_and(|extension| extension == "rs") {
            file = Some(code);
            if !root().join(code).exists() {
                missing.push(code.to_owned());
            }
        } else if let Some(file) = file.filter(|_| [": ", ", "].contains(&separator)) {
            cited += 1;
            if !fs::read_to_string(root().join(file)).unwrap_or_default().contains(&format!("fn {code}(")) {
                missing.push(format!("{file}: {code}"));
            }
        } else {
            file = None;
        }
    }
    assert!(missing.is_empty(), "the security claims cite missing tests: {missing:#?}");
    assert!(cited > 80, "found only {cited} test names");
}
