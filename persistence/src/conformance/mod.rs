//! What every backend of a store trait must do, as tests that run unchanged on each of them.

pub mod blobs;
pub mod cluster;
pub mod effects;
pub mod layers;
pub mod objects;
pub mod oplog;
pub mod records;
