//! The receiving side: what waits for the application, and how much more a peer may send.

mod credit;
mod inbox;
mod reassembly;
mod window;

pub(crate) use credit::ReceiveCredit;
pub(crate) use inbox::{Arrival, Content, Entry, Inbox};
pub(crate) use reassembly::{Assembled, Reassembly};
pub(crate) use window::Window;
