//! Formats benchmark results as JSON or as a table.

use std::fmt::Write as _;

use replink_bench::{Comparison, Failure, Placement, Plan, ROUNDS, ReplicaLink};
use serde_json::{Value, json};

/// Returns all results as one JSON object.
///
/// `spread` is the lowest and highest ratio over the rounds. Throughput results include the CPU time of both
/// ends. Sealed results include their ratio to the unsealed link.
pub(super) fn json(link: &ReplicaLink, plan: Plan, results: &[Comparison]) -> Value {
    let result = |one: &Comparison| {
        let mut result = json!({
            "name": one.name,
            "link": one.ratio.figure,
            "raw": one.ratio.base,
            "ratio": one.ratio.median,
            "unit": one.unit,
            "spread": [one.ratio.lowest, one.ratio.highest],
        });
        if let Some(ratio) = &one.to_unsealed {
            result["to_unsealed"] = json!({
                "unsealed": ratio.base,
                "ratio": ratio.median,
                "spread": [ratio.lowest, ratio.highest],
            });
        }
        if let Some(cpu) = &one.cpu_seconds_per_gigabyte {
            result["cpu_seconds_per_gb"] = json!({"link": cpu.figure, "raw": cpu.base, "ratio": cpu.median});
        }
        result
    };
    json!({
        "driver": link.driver.as_str(),
        "shards": link.shards,
        "busy_poll_us": u64::try_from(link.busy_poll.as_micros()).unwrap_or(u64::MAX),
        "pinned": plan.window.placement == Placement::Pinned,
        "results": results.iter().map(result).collect::<Vec<_>>(),
    })
}

/// Returns the results as a table with a legend.
pub(super) fn table(
    link: &ReplicaLink,
    plan: Plan,
    not_pinned: Option<&Failure>,
    results: &[Comparison],
) -> String {
    let shards = if link.shards == 1 { "1 shard" } else { &format!("{} shards", link.shards) };
    let placement = plan.window.placement.as_str();
    let mut text = format!("driver {}, {shards}, {placement}", link.driver);
    if let Some(reason) = not_pinned {
        let _ = write!(text, " ({reason})");
    }
    text += "\n\n";
    let _ = writeln!(
        text,
        "{:<24} {:>15} {:>15} {:>7}   {:<13}  {:>11}",
        "", "link", "raw TCP", "ratio", "spread", "to unsealed"
    );
    for one in results {
        let ratio = &one.ratio;
        let figure = |figure: f64| format!("{} {:<4}", rounded(figure), one.unit);
        let spread = format!("{:.2} to {:.2}", ratio.lowest, ratio.highest);
        let to_unsealed = one.to_unsealed.map_or_default(|ratio| format!("  {:>11.2}", ratio.median));
        let row = format!(
            "{:<24} {:>15} {:>15} {:>7.2}   {spread:<13}{to_unsealed}",
            one.name,
            figure(ratio.figure),
            figure(ratio.base),
            ratio.median,
        );
        let _ = writeln!(text, "{}", row.trim_end());
    }
    let _ = writeln!(
        text,
        "\nratio is link / raw TCP: the median of {ROUNDS} rounds of alternating {} ms windows, with both ends on \
         this machine.\n\"to unsealed\" compares a sealed link with the same link unsealed. Sealed links are \
         forward-secret, as by default.\nLower is better for round trips; higher is better for the rest.",
        plan.window.length.as_millis()
    );
    text
}

/// Formats a figure with at least three digits.
fn rounded(figure: f64) -> String {
    match figure {
        figure if figure >= 100.0 => format!("{figure:.0}"),
        figure if figure >= 10.0 => format!("{figure:.1}"),
        figure => format!("{figure:.2}"),
    }
}
