//! Elections and replication under kills, freezes, partitions and distance.

mod busy;
mod catch_up;
mod committed;
mod distance;
mod failover;
mod hand_over;
mod history;
mod partition;
mod quiet;
mod storm;
