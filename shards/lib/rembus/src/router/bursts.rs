//! Routes a burst of publications to one topic once.
//!
//! Where a publication without flags goes depends on its link and its topic. If one was only passed on as it is, the next one
//! goes to the same links, as long as nothing else has happened.

use bytes::Bytes;

use super::{Host, LinkId, Output, Router};
use crate::{
    frame::{Frame, Publication},
    pattern,
};

/// Where the last publication of a burst has gone.
#[derive(Default)]
pub(super) struct Burst {
    /// The link of the message that would continue the burst, and the value of [`Router::received`] before it.
    next: Option<(LinkId, u64)>,
    topic: String,
    receivers: Vec<LinkId>,
}

impl<H: Host> Router<H> {
    /// As [`receive`](Self::receive), for a message that directly follows another. Since that one, the router must have been told
    /// nothing, and the time, the users and the host's queues must be the same.
    pub fn receive_next(&mut self, link: LinkId, message: Bytes) {
        let frame = Frame::read(&message).ok();
        let Some(Frame::Publication(Publication { id: None, topic, .. })) = frame else {
            return self.receive_read(link, &message, frame, self.now_ms);
        };
        if self.burst.next == Some((link, self.received)) && self.burst.topic == topic {
            return self.continue_burst(link, message);
        }
        let earlier_outputs = self.output.len();
        self.receive_read(link, &message, frame, self.now_ms);
        // The rights for a publication to a pattern depend on its arguments.
        if !pattern::is_pattern(topic) && self.burst.learn(topic, &message, &self.output[earlier_outputs..]) {
            self.burst.next = Some((link, self.received));
        }
    }

    fn continue_burst(&mut self, link: LinkId, message: Bytes) {
        self.received += 1;
        self.traffic.requests += 1;
        self.burst.next = Some((link, self.received));
        // The last receiver gets the original: the first clone of a message allocates.
        let (&last, others) = self.burst.receivers.split_last().expect("a burst has a receiver");
        let send = |link, message| Output::Send { link, message, is_droppable: true };
        self.output.extend(others.iter().map(|&link| send(link, message.clone())));
        self.output.push(send(last, message));
    }
}

impl Burst {
    /// Takes the receivers from the outputs of a publication. Returns whether it was passed on as it is, and nothing else.
    fn learn(&mut self, topic: &str, original: &Bytes, outputs: &[Output]) -> bool {
        topic.clone_into(&mut self.topic);
        self.receivers.clear();
        self.receivers.extend(outputs.iter().map_while(|output| match output {
            Output::Send { link, message, is_droppable: true } if message.as_ptr() == original.as_ptr() => Some(*link),
            _ => None,
        }));
        // Without any output it may have been refused and refunded.
        !outputs.is_empty() && self.receivers.len() == outputs.len()
    }
}
