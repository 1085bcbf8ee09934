//! Stateright models of the protocol in `docs/internals/protocol.md`, checked in every state that an attacker
//! who controls the network can reach.
//!
//! The models share no code with the implementation. Each defines *claims* (properties) and deliberate flaws;
//! the tests show that the claims hold without a flaw and that each flaw breaks one.
//! `docs/internals/testing.md` describes their coverage and limits.

pub mod check;
pub mod formulas;
pub mod frame;
pub mod handshake;
pub mod histories;
pub mod migration;
pub mod owners;
pub mod records;
pub mod replays;
pub mod term;
pub mod tickets;
