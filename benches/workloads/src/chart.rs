//! Draws the [summary](crate::summary) as an SVG bar chart.

use std::iter;

use crate::summary::{COLUMNS, Row, Summary};

/// The colors of [`COLUMNS`], from Okabe and Ito's palette for color-blind readers.
const COLORS: [&str; COLUMNS.len()] =
    ["#999999", "#d55e00", "#f0e442", "#cc79a7", "#000000", "#0072b2", "#56b4e9", "#009e73", "#e69f00"];

// Distances in pixels.
const WIDTH: f64 = 910.0;
const MARGIN: f64 = 16.0;
const PLOT_LEFT: f64 = 380.0;
const PLOT_WIDTH: f64 = 480.0;
const PLOT_TOP: f64 = 158.0;
const BAR_HEIGHT: f64 = 12.0;
const ROW_GAP: f64 = 12.0;
const LINE_HEIGHT: f64 = 18.0;

/// The most steps on the axis.
const STEPS_MAX: f64 = 8.0;

/// Returns an SVG document with a group of bars for each row of `summary`.
pub(crate) fn render(summary: &Summary) -> String {
    let ratios = summary.rows.iter().flat_map(Row::bars).map(|(_, ratio)| ratio);
    let axis = Axis::reaching(ratios.fold(1.0, f64::max));

    let mut bars = String::new();
    let mut bottom = PLOT_TOP;
    for row in &summary.rows {
        bars += &group(row, &axis, bottom + ROW_GAP / 2.0);
        bottom += row.bars().count() as f64 * BAR_HEIGHT + ROW_GAP;
    }

    let title = format!("Rate relative to {} (higher is better)", summary.base);
    let height = bottom + MARGIN;
    let parts = [
        format!(r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" "#),
        format!("viewBox=\"0 0 {WIDTH} {height}\" font-family=\"sans-serif\" font-size=\"12\">\n"),
        format!("<title>{title}</title>\n"),
        // The background keeps the text readable on a dark page.
        rectangle(0.0, 0.0, WIDTH, height, "white"),
        text(MARGIN, MARGIN + LINE_HEIGHT / 2.0, r#"font-size="14" font-weight="bold""#, &title),
        legend(),
        axis.grid(bottom),
        bars,
        "</svg>\n".to_owned(),
    ];
    parts.concat()
}

/// The horizontal axis, which starts at zero.
struct Axis {
    step: f64,
    end: f64,
}

impl Axis {
    fn reaching(ratio: f64) -> Self {
        let mut step = 0.25;
        while ratio > step * STEPS_MAX {
            step *= 2.0;
        }
        Self { step, end: (ratio / step).ceil() * step }
    }

    fn x(&self, ratio: f64) -> f64 {
        PLOT_LEFT + ratio / self.end * PLOT_WIDTH
    }

    /// Draws a labelled line at each step, and a dark line at the ratio 1.
    fn grid(&self, bottom: f64) -> String {
        let line = |ratio, color| rectangle(self.x(ratio) - 0.5, PLOT_TOP, 1.0, bottom - PLOT_TOP, color);
        let steps = iter::successors(Some(0.0), |ratio| Some(ratio + self.step));
        let mut grid = String::new();
        for ratio in steps.take_while(|&ratio| ratio <= self.end) {
            grid += &line(ratio, "#e4e4e4");
            grid += &text(self.x(ratio), PLOT_TOP - 6.0, r#"text-anchor="middle""#, &format!("{ratio}×"));
        }
        grid + &line(1.0, "#777777")
    }
}

/// Draws the names of the columns, two on each line.
fn legend() -> String {
    let mut legend = String::new();
    for (index, (column, color)) in iter::zip(COLUMNS, COLORS).enumerate() {
        let x = PLOT_LEFT + (index % 2) as f64 * PLOT_WIDTH / 2.0;
        let y = MARGIN + (2 + index / 2) as f64 * LINE_HEIGHT;
        legend += &rectangle(x, y - 10.0, BAR_HEIGHT, BAR_HEIGHT, color);
        legend += &text(x + LINE_HEIGHT, y, "", &column.title.replace('`', ""));
    }
    legend
}

/// Draws the label and the bars of `row`.
fn group(row: &Row, axis: &Axis, top: f64) -> String {
    let mut group = String::new();
    let mut y = top;
    for (column, ratio) in row.bars() {
        let end = axis.x(ratio);
        group += &rectangle(PLOT_LEFT, y, end - PLOT_LEFT, BAR_HEIGHT - 1.0, COLORS[column]);
        group += &text(end + 4.0, y + 9.0, r#"font-size="10""#, &format!("{ratio:.1}"));
        y += BAR_HEIGHT;
    }
    group + &text(PLOT_LEFT - 8.0, f64::midpoint(top, y) + 4.0, r#"text-anchor="end""#, &row.label)
}

fn rectangle(x: f64, y: f64, width: f64, height: f64, color: &str) -> String {
    format!(
        "<rect x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" height=\"{height:.1}\" fill=\"{color}\"/>\n"
    )
}

/// `content` must not contain markup characters.
fn text(x: f64, y: f64, attributes: &str, content: &str) -> String {
    format!("<text x=\"{x:.1}\" y=\"{y:.1}\" {attributes}>{content}</text>\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_are_proportional_to_their_ratios() {
        let row = Row {
            label: "Stream".to_owned(),
            ratios: [None, None, None, None, None, Some(0.5), None, None, Some(2.0)],
        };
        let chart = render(&Summary { base: "TLS".to_owned(), rows: vec![row] });
        assert!(chart.contains(r##"width="120.0" height="11.0" fill="#0072b2""##), "{chart}");
        assert!(chart.contains(r##"width="480.0" height="11.0" fill="#e69f00""##), "{chart}");
        assert_eq!(chart.matches(r#"height="11.0""#).count(), 2, "{chart}");
    }
}
