//! The forwarder in virtual time, judged by what scripted services saw.

mod kept_connections;
mod lengths;
mod limits;
mod load;
mod members;
mod public_port;
mod reachability;
mod repeats;
mod streams;
mod world;
