//! What the scenarios are written with.

pub(crate) mod frames;
pub(crate) mod peer;
pub(crate) mod process;
pub(crate) mod settings;
pub(crate) mod site;
pub(crate) mod stage;
pub(crate) mod threads;
pub(crate) mod traffic;
