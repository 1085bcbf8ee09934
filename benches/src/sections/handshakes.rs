//! The `handshakes` section: the rate and CPU cost of establishing connections.

use replink_bench::{Failure, Handshakes};

use super::figures::{HANDSHAKES, table};
use crate::side_by_side::lineup::{Entrant, Lineup};
use crate::side_by_side::report::Table;
use crate::side_by_side::rounds::{Entry, Plan, in_rounds, rows};

pub(super) const NOTE: &str = "Connections are established and closed one at a time. Raw TCP exchanges three \
    256-byte messages. rustls authenticates only the server, with ECDSA P-256; links and snow authenticate both \
    ends with a shared secret. rustls and snow encrypt and have forward secrecy, so compare them with the sealed \
    links. Nodes act as acceptors for a blocking dialer, and each connection becomes a link that goes up and down.";

pub(super) fn measure(lineup: &Lineup, plan: Plan) -> Result<Vec<Table>, Failure> {
    let all = lineup.with_handshakes()?;
    let entrants: Vec<&Entrant> = all.iter().collect();
    Ok(vec![of("handshakes", "Handshakes", &entrants, plan)?])
}

/// Measures the handshakes of `entrants` and builds their table.
pub(super) fn of(id: &str, title: &str, entrants: &[&Entrant], plan: Plan) -> Result<Table, Failure> {
    let entries: Vec<Entry<'_, Handshakes>> = Entry::of_all(entrants, |one, window| one.handshakes(window));
    let found = in_rounds(title, &entries, plan)?;
    let rows = rows(&entries, &found, &HANDSHAKES, |_| Vec::new());
    Ok(table((id.to_owned(), title.to_owned()), &HANDSHAKES, &[], rows))
}
