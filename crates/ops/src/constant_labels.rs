//! Takes over the constant labels of a server's registry.
//!
//! A registry adds them to every series, even to one that has a label of the same name. Prometheus then drops
//! the whole page.

use std::mem;
use std::str::Chars;

use prometheus_client::encoding::text;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

/// A label's name and its value, which is not escaped.
pub(crate) type Label = (String, String);

/// Returns a part of `registry` that adds no labels, and the labels that the rest adds. Returns `None` if the
/// registry has no labels, or has a prefix.
pub(crate) fn split_off(registry: &mut Registry) -> Option<(&mut Registry, Vec<Label>)> {
    let part = registry.sub_registry_with_labels(std::iter::empty());
    // A registry reveals its labels only on its page. Taking the part leaves one without labels in its place.
    let mut labelled = mem::take(part);
    labelled.register("probe", "", ConstGauge::new(0_i64));
    let mut page = String::new();
    text::encode(&mut page, &labelled).ok()?;
    let (_, mut rest) = page.split_once("\nprobe{")?;
    let mut labels = Vec::new();
    while let Some((name, value)) = rest.split_once("=\"") {
        let mut characters = value.chars();
        labels.push((name.to_owned(), read_value(&mut characters)?));
        rest = characters.as_str().trim_start_matches(',');
    }
    Some((part, labels))
}

/// Reads an escaped value and its closing quote.
fn read_value(characters: &mut Chars<'_>) -> Option<String> {
    let mut value = String::new();
    loop {
        value.push(match characters.next()? {
            '"' => return Some(value),
            '\\' => match characters.next()? {
                'n' => '\n',
                escaped => escaped,
            },
            plain => plain,
        });
    }
}
