//! The compose file and the StatefulSet in docs/deploy form one cluster after `init`, and never a second one.

mod engine;
mod files;
mod founding;
mod image;
mod kubernetes;
mod manual;
