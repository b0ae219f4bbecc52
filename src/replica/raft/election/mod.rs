//! Finds a new leader before the election timeout has passed, if the old one is certainly gone.
//!
//! [`LeaderContact`] notes when this node last had contact with its leader. [`EarlyElection`] asks for votes
//! early if the leader's process has ended. After the new leader has won, `group/readiness.rs` decides when
//! it may serve. [`Candidacy`] keeps slow elections from interrupting each other, and [`Quiet`] keeps a leader without
//! a quorum from blocking them.

mod candidacy;
mod early_election;
mod leader_contact;
mod quiet;

pub(super) use candidacy::{Candidacy, HANDOVER_TIME};
pub(super) use early_election::EarlyElection;
pub(super) use leader_contact::LeaderContact;
pub(super) use quiet::Quiet;
