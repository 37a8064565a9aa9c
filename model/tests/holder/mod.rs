//! The executor's side of the lease protocol, rule by rule, as tables: what happened, and exactly what is to be done.

mod bench;
mod crowding;
mod hosting;
mod leaving;
mod properties;
mod receiving;
mod renewing;
mod riding;
