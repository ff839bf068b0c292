//! Holds a produce request back until its limits admit it, and refuses the batches whose rights are revoked meanwhile.

use std::mem;

use queen_auth::{Flow, Resource};
use queen_contracts::DurableUsage;
use queen_wire::kafka::ErrorCode;

use super::{Admission, Call, Draft, Hangup, Host, Storage, pacing};

/// The version of the users and their rules. A facade has none: its broker checks each push.
pub(super) fn rights_version(call: Call<'_, impl Host>) -> Option<u64> {
    call.kafka.storage().users().map(|users| users.generation())
}

impl Draft {
    /// Waits until the batches may be stored. A request that has none left does not wait, and gets no admission.
    pub(in crate::kafka) async fn admit<'c, H: Host>(
        &mut self,
        call: Call<'c, H>,
        client_id: Option<&str>,
        frame_bytes: usize,
    ) -> Result<Option<Admission<'c, H>>, Hangup> {
        if self.acks != 0 && call.client.awareness.has_given_up.get() {
            return Err(Hangup::Routine("its client has left while this broker was paused"));
        }
        if self.acks != 0 && call.client.has_missed_a_hang() {
            self.parts.clear();
            for origin in mem::take(&mut self.origins) {
                pacing::next_part().await;
                self.refuse(call, &origin, ErrorCode::NOT_LEADER_OR_FOLLOWER.into());
            }
        }
        while let count @ 1.. = self.parts.len() {
            let mut admission = Admission::new(call.client, call.tenant, frame_bytes, self.acks != 0);
            let usage = DurableUsage::of_batches(&self.parts);
            while self.parts.len() == count {
                // An operator may change it during the wait.
                self.quota = call.quota(Flow::Produce, client_id);
                let is_admitted = admission.step(self.quota.as_ref(), &mut self.bounded, usage).await?;
                if mem::replace(&mut self.rights_version, rights_version(call)) != self.rights_version {
                    Box::pin(self.refuse_revoked(call)).await;
                }
                if is_admitted && self.parts.len() == count {
                    return Ok(Some(admission));
                }
            }
        }
        Ok(None)
    }

    async fn refuse_revoked(&mut self, call: Call<'_, impl Host>) {
        let transaction = self.transaction.authorize_again(call).await;
        for (part, origin) in mem::take(&mut self.parts).into_iter().zip(mem::take(&mut self.origins)) {
            pacing::next_part().await;
            let topic = match &*self.response.responses[origin.topic].name {
                "" => call.authorize_by_id(&part.to.name).await,
                name => call.authorize(Resource::Topic(name)).await,
            };
            if let Err(error) = transaction.clone().and(topic) {
                self.refuse(call, &origin, error);
                self.quota_bytes -= origin.sent_bytes;
            } else {
                self.parts.push(part);
                self.origins.push(origin);
            }
        }
        let bounded = mem::take(&mut self.bounded).into_iter();
        let allowed = bounded.map(|arrival| call.allows(Resource::Topic(&arrival.queue)).then_some(arrival));
        self.bounded.extend(pacing::collect(allowed).await.into_iter().flatten());
    }
}
