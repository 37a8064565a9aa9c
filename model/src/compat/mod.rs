//! Shapes and formats of earlier releases. Only the edges use them; the paths under which they were released lead here.

pub mod error;
pub mod follower_mark;
pub mod protocol;
pub mod reservation;
pub mod status;
