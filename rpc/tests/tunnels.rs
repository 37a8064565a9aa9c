//! Both ends of a tunnel, on a network in memory and under paused time.

mod calls;
mod dialling;
mod frames;
mod network;
mod via;
