//! Runs the manual's procedures with mistakes, during outages, on unusual files and on Kubernetes. The binary
//! `cli` runs each procedure of `docs/operating.md` on a healthy cluster.
#![allow(clippy::float_cmp, reason = "the metrics compared are whole numbers")]

mod mistakes;
mod outages;
mod pods;
mod rotate_key;
mod rotate_key_beside_others;
mod styles;
mod workstation;
