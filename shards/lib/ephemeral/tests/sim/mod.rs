//! The parts of the simulation: the model, the world that runs it beside the engine, a pair of worlds that exchange
//! partitions, the parts of a sharded queue, and calls.

pub mod calls;
pub mod model;
pub mod moves;
pub mod pair;
pub mod parts;
pub mod world;
