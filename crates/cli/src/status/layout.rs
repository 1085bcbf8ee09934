//! Lays out the lines and tables of `status` for a terminal.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::io;

use comfy_table::presets::NOTHING;
use comfy_table::{Cell, Color, ContentArrangement, Table};

use crate::output::{Text, is_colored};

/// The width and colour settings of the output.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Style {
    /// The terminal width, or `None` for no limit.
    pub(super) columns: Option<u16>,
    is_colored: bool,
}

impl Style {
    /// Returns the style for stdout: the width of the terminal if it is one.
    pub(super) fn for_stdout() -> Self {
        let size = rustix::termios::tcgetwinsize(io::stdout()).ok().filter(|size| size.ws_col > 0);
        Self { columns: size.map(|size| size.ws_col), is_colored: is_colored(&io::stdout()) }
    }

    pub(super) fn table(self) -> Table {
        let mut table = Table::new();
        table.load_style(NOTHING).set_content_arrangement(ContentArrangement::Dynamic);
        if self.is_colored {
            table.enforce_styling().style_text_only();
        } else {
            table.force_no_tty();
        }
        if let Some(columns) = self.columns {
            table.set_width(columns);
        } else {
            table.set_content_arrangement(ContentArrangement::Disabled);
        }
        table
    }

    /// Wraps plain lines to the terminal width.
    pub(super) fn lines(self, lines: impl IntoIterator<Item = (String, Option<Color>)>) -> Text {
        let mut table = self.table();
        for (line, color) in lines {
            table.add_row([cell(line, color)]);
        }
        finish(&mut table)
    }
}

/// Creates a cell. All text enters a table through here, so that it is escaped before it is laid out.
pub(super) fn cell(content: impl Display, color: Option<Color>) -> Cell {
    let cell = Cell::new(Text::line(content));
    match color {
        Some(color) => cell.fg(color),
        None => cell,
    }
}

/// Returns the number of spaces between columns: two on a wide terminal, otherwise one.
pub(super) fn padding(columns: u16) -> u16 {
    if columns < 120 { 1 } else { 2 }
}

/// Renders `table` without left padding.
pub(super) fn finish(table: &mut Table) -> Text {
    let padding = table.width().map_or(2, padding);
    for column in table.column_iter_mut() {
        column.set_padding((0, padding));
    }
    Text::from_layout(table.trim_fmt())
}

/// Names the replicas with these IDs, as in "replicas 0, 2". Returns `None` if there are none.
pub(super) fn replica_names(ids: impl IntoIterator<Item = u8>) -> Option<String> {
    let ids: Vec<_> = BTreeSet::from_iter(ids).iter().map(u8::to_string).collect();
    match &ids[..] {
        [] => None,
        [id] => Some(format!("replica {id}")),
        ids => Some(format!("replicas {}", ids.join(", "))),
    }
}
