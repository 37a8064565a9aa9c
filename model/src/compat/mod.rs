//! Formats of earlier releases that are still spoken at the edges.

pub mod reservation;
