//! The transaction coordinator: what each call of a transactional producer makes of the row of its id.
//!
//! It holds no state. [`step`] has the rules, and an [`Exchange`] applies them until a call has its answer: it reads the
//! row, writes the new one, and starts again if another write was first. Markers, offsets and timeouts are the work of
//! [the log](queen_model::kafka::transactions).
//!
//! Producers speak one of two protocols. In the first, they add each partition and group before they use it, and keep
//! their epoch from one transaction to the next. In the second (KIP-890), using them adds them, and every end raises the
//! epoch, so a late request cannot be taken for a part of the next transaction.

mod call;
mod exchange;
mod refusal;
mod rules;
mod states;

pub use call::{Accepted, TransactionCall, check_id, producer_of};
pub use exchange::{Exchange, Next};
pub use refusal::Refusal;
pub use rules::{EPOCH_MAX, Step, step};
pub use states::{is_state_name, state_name};
