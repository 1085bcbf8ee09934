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
/// that a page never mixes two runs by accident. With `only`, replaces just the section of that name.
pub(crate) fn update(path: &Path, sections: &[Section], only: Option<&str>) -> Result<()> {
    let update = || -> Result<()> { Ok(fs::write(path, fill(&fs::read_to_string(path)?, sections, only)?)?) };
    update().with_context(|| format!("cannot update {}", path.display()))
}

fn fill(page: &str, sections: &[Section], only: Option<&str>) -> Result<String> {
    let required = only.map_or_else(|| START.to_owned(), |name| format!("{START}{name} -->"));
    ensure!(page.contains(&required), "the page has no line `{START}{} -->`", only.unwrap_or("NAME"));
    let mut filled = String::new();
    let mut rest = page;
    while let Some((before, marked)) = rest.split_once(START) {
        let (name, marked) = marked.split_once(" -->").context("a marker has no `-->`")?;
        let block = marked.split_once(END).filter(|(old, _)| !old.contains(START));
        let (old, after) = block.with_context(|| format!("the section `{name}` has no line `{END}`"))?;
        rest = after;
        if only.is_some_and(|only| only != name) {
            filled.extend([before, START, name, " -->", old, END]);
            continue;
        }
        let section = sections.iter().find(|section| section.name == name);
        let section = section.with_context(|| format!("this run has no section `{name}`"))?;
        filled.extend([before, START, name, " -->\n\n", &section.text, "\n", END]);
    }
    Ok(filled + rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn streams() -> [Section; 1] {
        [Section { name: "streams", text: "new\n".to_owned() }]
    }

    fn fill_streams(page: &str) -> Result<String> {
        fill(page, &streams(), None)
    }

    #[test]
    fn a_named_section_is_replaced_alone() {
        let page = |text| format!("{START}idle -->\nold\n{END}\n{START}streams -->\n{text}{END}\n");
        assert_eq!(fill(&page("old\n"), &streams(), Some("streams")).unwrap(), page("\nnew\n\n"));
        for (name, expected) in
            [("idle", "no section `idle`"), ("stream", "no line `<!-- workloads: stream -->`")]
        {
            let error = fill(&page("old\n"), &streams(), Some(name)).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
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
