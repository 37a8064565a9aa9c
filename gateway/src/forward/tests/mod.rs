//! The forwarder in virtual time, judged by what scripted services saw.

mod lengths;
mod limits;
mod members;
mod reachability;
mod repeats;
mod streams;
mod world;
