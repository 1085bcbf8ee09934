//! Writes sections of the report into Markdown pages.
//!
//! A page marks the place of a section with the lines `<!-- workloads: NAME -->` and `<!-- workloads: end
//! -->`.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::report::Section;

const START: &str = "<!-- workloads: ";
const END: &str = "<!-- workloads: end -->";

/// Replaces every marked section of the page at `path`. Changes nothing if one of them was not measured, so
/// that a page never mixes two runs.
pub(crate) fn update(path: &Path, sections: &[Section]) -> Result<()> {
    let update = || -> Result<()> { Ok(fs::write(path, fill(&fs::read_to_string(path)?, sections)?)?) };
    update().with_context(|| format!("cannot update {}", path.display()))
}

fn fill(page: &str, sections: &[Section]) -> Result<String> {
    ensure!(page.contains(START), "the page has no line `{START}NAME -->`");
    let mut filled = String::new();
    let mut rest = page;
    while let Some((before, marked)) = rest.split_once(START) {
        let (name, marked) = marked.split_once(" -->").context("a marker has no `-->`")?;
        let section = sections.iter().find(|section| section.name == name);
        let section = section.with_context(|| format!("this run has no section `{name}`"))?;
        let block = marked.split_once(END).filter(|(old, _)| !old.contains(START));
        (_, rest) = block.with_context(|| format!("the section `{name}` has no line `{END}`"))?;
        filled.extend([before, START, name, " -->\n\n", &section.text, "\n", END]);
    }
    Ok(filled + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fill_streams(page: &str) -> Result<String> {
        fill(page, &[Section { name: "streams", text: "new\n".to_owned() }])
    }

    #[test]
    fn only_the_marked_text_is_replaced() {
        let page = |text| format!("before\n<!-- workloads: streams -->\n{text}{END}\nafter\n");
        let filled = fill_streams(&page("old\n")).unwrap();
        assert_eq!(filled, page("\nnew\n\n"));
        assert_eq!(fill_streams(&filled).unwrap(), filled);
    }

    #[test]
    fn a_page_that_cannot_be_filled_completely_is_refused() {
        let start = "<!-- workloads: streams -->\n";
        for (page, expected) in [
            ("prose".to_owned(), "has no line"),
            (format!("<!-- workloads: idle -->\n{END}"), "no section `idle`"),
            (start.to_owned(), "`streams` has no line"),
            (format!("{start}prose\n{start}{END}"), "`streams` has no line"),
        ] {
            let error = fill_streams(&page).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
