//! The leader's decisions as tables: given a history, expect exact answers, commits and pushes.

mod granting;
mod moving;
mod passes;
mod registering;
mod standing_still;
mod viewing;
mod world;
