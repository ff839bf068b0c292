//! The route for operators that switches keys and timers off and on, for all brokers with the same store.

use std::rc::Rc;

use queen_contracts::{
    control::{Control, ControlAsk, Switch},
    store::StoreAsk,
};
use queen_wire::{durable::parse_key_timer_switches, json::write::member};

use crate::http::{
    handler::{ApiError, Call, Edge, HandlerResult, Reply, Route},
    system::control_of,
};

impl Edge {
    /// Reads or sets the switches. A change is answered once it is in force on every shard.
    pub(crate) fn switch_keys_and_timers(self: &Rc<Self>, call: &Call<'_>) -> HandlerResult {
        if call.frame.route == Route::KeysTimersState {
            return self.ask_control(call, ControlAsk::Load, |control, _| reply(control));
        }
        let body = parse_key_timer_switches(call.request.body, call).map_err(ApiError::bad_request)?;
        let given =
            [(Switch::Keys, body.keys), (Switch::TimersSchedule, body.schedule), (Switch::TimersFire, body.fire)];
        let edge = Rc::clone(self);
        Ok(call.respond_with(async move {
            let mut latest = None;
            for ask in given.into_iter().filter_map(|(switch, on)| Some(ControlAsk::Set(switch, on?))) {
                latest = Some(control_of(edge.store.ask(StoreAsk::Control(Box::new(ask)))?.await.answer)?);
            }
            let (control, version, _) = latest.expect("the body sets a switch");
            edge.until_applied_everywhere(version).await?;
            Ok(reply(&control))
        }))
    }
}

fn reply(control: &Control) -> Reply {
    Reply::object(200, |body| {
        member(body, "kvEnabled").boolean(control.keys_enabled);
        member(body, "timersScheduleEnabled").boolean(control.timers_schedule);
        member(body, "timersFireEnabled").boolean(control.timers_fire);
        member(body, "quotaAgeMs").null();
        member(body, "quotaHot").number(0);
        member(body, "quotaTenants").number(0);
    })
}
