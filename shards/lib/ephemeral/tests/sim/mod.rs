//! The parts of the simulation: the model, the world that runs it beside the engine, and a pair of worlds that exchange
//! partitions.

pub mod model;
pub mod moves;
pub mod pair;
pub mod world;
