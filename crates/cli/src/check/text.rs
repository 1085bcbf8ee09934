//! Renders the report of `replink check` as text.

use serde_json::Value;

use crate::output::{Color, Text};

/// The fields that are shown although the file does not set them, because operators compare them between
/// machines.
const ALWAYS_SHOWN: [&str; 8] = [
    "id",
    "replica_id",
    "listen",
    "app",
    "pair_secrets_of",
    "offered_key_id",
    "offered_key_from",
    "accepted_key_ids",
];

/// Renders `report`, with the defaults only if it `shows_all`. The verdict and the warnings come last, so
/// that they stay on screen.
pub(super) fn text(report: &Value, shows_all: bool, is_colored: bool) -> Text {
    let mut lines = vec![format!("file = {}", scalar(&report["file"]))];
    for name in ["cluster", "auth", "link", "nodes", "origins", "security", "cipher"] {
        let section = section_lines(report, name, shows_all);
        if !section.is_empty() {
            lines.push(format!("[{name}]"));
            lines.extend(section.iter().map(|line| format!("  {line}")));
        }
    }
    let warnings = report["warnings"].as_array().map_or_default(Vec::as_slice);
    lines.push(String::new());
    lines.push(match warnings.len() {
        0 => "valid".to_owned(),
        1 => "valid, with 1 warning".to_owned(),
        count => format!("valid, with {count} warnings"),
    });
    warnings.iter().fold(Text::lines(lines), |text, warning| {
        let line = Text::line(scalar(warning)).prefixed("warning: ");
        text.then(&if is_colored { line.highlight("warning:", Color::Yellow) } else { line })
    })
}

fn section_lines(report: &Value, name: &str, shows_all: bool) -> Vec<String> {
    let assignment = |(key, value): (&String, &Value)| format!("{key} = {}", scalar(value));
    if let Value::Array(items) = &report[name] {
        let line = |item: &Value| {
            let fields = item.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
            fields.map(assignment).collect::<Vec<_>>().join(", ")
        };
        return items.iter().map(line).collect();
    }
    let section = if name == "security" { &security(report) } else { &report[name] };
    let fields = section.as_object().into_iter().flatten();
    let mut lines: Vec<_> =
        fields.filter(|(key, _)| is_shown(report, name, key, shows_all)).map(assignment).collect();
    if name == "origins" {
        lines.push(format!("all other keys = default{}", if shows_all { "" } else { " (--all shows them)" }));
    }
    lines
}

/// Returns the `security` section without the risks of links that this replica admits only if a peer's
/// settings ask for them. The node warns of such a link when it comes up.
fn security(report: &Value) -> Value {
    let auth = &report["auth"];
    let mut security = report["security"].clone();
    if auth["enabled"] == true
        && auth["migrating"] == false
        && auth["version"] == 2
        && auth["min_version"] == 2
    {
        for (field, key) in [("sealed", "sealed"), ("forward_secret", "forward_secrecy")] {
            if report["link"][key] == "optional" && report["link"]["post_quantum"] != "required" {
                security[field] = format!("every link, unless a peer has {key} = \"off\"").into();
            }
        }
    }
    security
}

fn is_shown(report: &Value, section: &str, key: &str, shows_all: bool) -> bool {
    let table = if section == "cluster" { "cluster".to_owned() } else { format!("cluster.{section}") };
    let is_set = report["origins"].get(format!("{table}.{key}")).is_some();
    match (section, key) {
        // `encrypted` repeats `sealed`.
        ("cipher", _) | ("security", "encrypted") => shows_all,
        ("origins" | "security", _) => true,
        _ => shows_all || is_set || ALWAYS_SHOWN.contains(&key) && !report[section][key].is_null(),
    }
}

fn scalar(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => "-".to_owned(),
        Value::Array(items) if items.is_empty() => "-".to_owned(),
        Value::Array(items) => items.iter().map(scalar).collect::<Vec<_>>().join(", "),
        other => other.to_string(),
    }
}
