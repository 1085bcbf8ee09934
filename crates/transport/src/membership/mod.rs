//! Membership that changes: replicas join, and find each other after the roster has changed
//! ([section 9](crate::protocol#9-introductions)).
//!
//! The embedder's log is the authority. A replica starts from its [`Identity`], and passes each roster to
//! [`Handle::follow_log`](crate::node::Handle::follow_log).
//! From then on the node takes part in *introductions*: short authenticated connections that either id may
//! dial, and that carry one request and one reply.
//!
//! - An *announcement* exchanges [committed rosters](CommittedRoster). A replica with an older one links with
//!   the members that it has *learned*, until its own log catches up.
//! - A replica believes its own voters. If any other peer announces a newer roster, the replica asks them
//!   first. A roster of another [history](HistoryId) is never believed.
//! - A [`Join`] asks for an id. The member's embedder answers the [`JoinRequest`].

#[cfg(feature = "node")]
mod announcer;
#[cfg(feature = "blocking")]
pub(crate) mod blocking;
pub(crate) mod caller;
#[cfg(feature = "node")]
mod claims;
#[cfg(feature = "node")]
mod event;
#[cfg(feature = "node")]
mod foreigners;
mod history;
#[cfg(feature = "node")]
mod identity;
#[cfg(feature = "node")]
mod inquiry;
pub(crate) mod joiner;
#[cfg(feature = "node")]
mod joins;
#[cfg(feature = "node")]
mod log_rosters;
#[cfg(feature = "node")]
mod not_serving;
#[cfg(feature = "node")]
mod request;
pub(crate) mod request_stage;
mod roster;
#[cfg(feature = "node")]
mod rosters;
#[cfg(feature = "serde")]
mod stored;
#[cfg(all(test, feature = "node"))]
mod tests;
#[cfg(feature = "node")]
mod tracker;
#[cfg(feature = "node")]
mod view;
pub(crate) mod wire;

#[cfg(feature = "blocking")]
pub use blocking::join;
#[cfg(feature = "node")]
pub use event::MembershipEvent;
pub use history::{HistoryId, InvalidHistoryId};
#[cfg(feature = "node")]
pub use identity::{Identity, IdentityError};
pub use joiner::{Join, JoinError, Joined};
#[cfg(feature = "node")]
pub use log_rosters::LogRosters;
#[cfg(feature = "node")]
pub use not_serving::NotServing;
#[cfg(feature = "node")]
pub use request::JoinRequest;
pub use roster::{CommittedRoster, Member, Standing};

#[cfg(feature = "node")]
pub(crate) use {
    request::{Decision, Proposal},
    request_stage::RequestStage,
    rosters::Rosters,
    tracker::{Action, Findings, Tracker},
    view::{Sender, View},
};
