//! The forwarder in virtual time, judged by what scripted services saw.

mod lengths;
mod limits;
mod members;
mod public_port;
mod reachability;
mod repeats;
mod streams;
mod world;
