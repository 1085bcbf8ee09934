//! Seeds for the `empty_log` target.

use replink_fuzz::empty_log::{HEADER_SIZE, PREFIX};

/// Returns each question, a request that has none, each answer, and two refusals.
pub fn seeds() -> Vec<Vec<u8>> {
    let mut request = PREFIX.to_vec();
    request.resize(HEADER_SIZE, 0);
    request.push(5); // The node ID.
    let questions = ["MayEnter", "MayFound", "Later"].map(|name| [&request[..], &text(name)].concat());
    let answers =
        ["Empty", "HasLog", "Admitted", "LostLog", "NotMember"].map(|name| [&[0][..], &text(name)].concat());
    let lists = [founding(&[2, 0, 1], &[]), founding(&[0, 1, 2, 3, 4], &[]), founding(&[0, 1], &[2])];
    let others = [request, vec![2], vec![6, 1, 0, 0, 0, 0, 0, 0, 0]];
    [&questions[..], &answers, &lists, &others].concat()
}

fn founding(voters: &[u8], standbys: &[u8]) -> Vec<u8> {
    let fields = [text("voters"), list(voters), text("standbys"), list(standbys)];
    [&[0, 0xa1][..], &text("Founding"), &[0xa2], &fields.concat()].concat()
}

/// Encodes fewer than 24 bytes of text.
fn text(text: &str) -> Vec<u8> {
    [&[0x60 + text.len() as u8], text.as_bytes()].concat()
}

/// Encodes fewer than 24 numbers, each below 24.
fn list(numbers: &[u8]) -> Vec<u8> {
    [&[0x80 + numbers.len() as u8], numbers].concat()
}
