//! Real gateways and tunnel clients on paused time, with an in-memory network and a scripted manager.

mod cases;
mod forwarding;
mod manager;
mod membership;
mod routing;
mod trust;
mod world;
