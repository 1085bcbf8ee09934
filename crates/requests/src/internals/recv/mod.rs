//! The receiving side: the inbox of the application, and the credit of each peer.

mod credit;
mod inbox;
mod reassembly;
mod run;
mod window;

pub(crate) use credit::ReceiveCredit;
pub(crate) use inbox::{Arrival, Content, Entry, Inbox};
pub(crate) use reassembly::{Assembled, Reassembly};
pub use run::Run;
pub(crate) use window::Window;
