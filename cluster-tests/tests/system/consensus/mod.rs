//! Elections and replication under kills, freezes, partitions and distance.

mod beside_releases;
mod busy;
mod committed;
mod distance;
mod hand_over;
mod history;
mod partition;
mod quiet;
mod slow_majority;
mod storm;
