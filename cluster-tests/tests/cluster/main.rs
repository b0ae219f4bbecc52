//! All cluster tests, in one binary. It does not link the database, so a change in `src` does not rebuild it.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    reason = "a failed expectation fails the test"
)]

mod apps;
mod audit;
mod availability;
mod backup;
mod bucket_restore;
mod bulk;
mod catch_up;
mod commands;
mod console;
mod contract;
mod corruption;
mod counter;
mod crashes;
mod dashboards;
mod disk_full;
mod docs;
mod durability;
mod exactly_once;
mod expiry;
mod failover;
mod forwarding;
mod guards;
mod health;
mod history;
mod http_contract;
mod indexes;
mod integrity;
mod limits;
mod load;
mod lock_command;
mod many_calls;
mod membership;
mod moves;
mod one_off;
mod operator;
mod outside_suites;
mod procedures;
mod project;
mod rates;
mod recovery;
mod redirect_matrix;
mod released;
mod roles;
mod rotation;
mod scripts;
mod shop;
mod snapshot;
mod stalled_log;
mod watch;
mod workloads;
