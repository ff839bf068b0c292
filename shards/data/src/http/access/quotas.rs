//! The handlers for client quotas.

use std::rc::Rc;

use queen_auth::{Edit, Flow, Operation, QuotaEntity, QuotaName, Rates};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::reply;
use crate::http::handler::{Call, Edge, HandlerResult};

/// The name of the default user or client id.
const EACH: &str = "*";

/// A quota in a request or an answer.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct QuotaBody {
    user: Option<String>,
    client_id: Option<String>,
    producer_byte_rate: Option<u64>,
    consumer_byte_rate: Option<u64>,
}

impl QuotaBody {
    fn of(entity: &QuotaEntity, rates: Rates) -> Self {
        let text = |name: &QuotaName| match name {
            QuotaName::Absent => None,
            QuotaName::Default => Some(EACH.to_owned()),
            QuotaName::Named(name) => Some(name.clone()),
        };
        let (user, client_id) = (text(&entity.user), text(&entity.client_id));
        Self { user, client_id, producer_byte_rate: rates.produce, consumer_byte_rate: rates.consume }
    }

    fn entity(&self) -> QuotaEntity {
        let name = |text: &Option<String>| match text.as_deref() {
            None => QuotaName::Absent,
            Some(EACH) => QuotaName::Default,
            Some(name) => QuotaName::Named(name.to_owned()),
        };
        QuotaEntity { user: name(&self.user), client_id: name(&self.client_id) }
    }
}

impl Edge {
    /// Lists the client quotas.
    pub(crate) fn list_client_quotas(&self, call: &Call<'_>) -> HandlerResult {
        Ok(call.show_table(&call.administrator(self, Operation::DescribeConfigs)?, |_, table| {
            let quotas = table.quotas().inspect(|_| queen_coop::spend(1));
            let quotas = quotas.map(|(entity, rates)| json!(QuotaBody::of(entity, *rates)));
            Ok(Value::from_iter([("quotas", Value::from_iter(quotas))]))
        }))
    }

    /// Sets or removes a client quota.
    pub(crate) fn put_client_quota(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        let (edge, by) = (Rc::clone(self), call.administrator(self, Operation::AlterConfigs)?);
        let body = call.body::<QuotaBody>();
        Ok(call.respond_with(async move {
            let quota = body.await?;
            let rates = [(Flow::Produce, quota.producer_byte_rate), (Flow::Consume, quota.consumer_byte_rate)];
            edge.edit_all(&by, rates.map(|(flow, rate)| Edit::SetRate(quota.entity(), flow, rate)).into()).await?;
            Ok(reply(200, &json!(quota)))
        }))
    }
}
