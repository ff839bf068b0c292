//! A thermostat and a sensor, as Rembus components: one has a method and listens, the other calls and publishes.
//!
//! Start a broker, then run `cargo run --release --example thermostat`. REMBUS_BASE_URL is the broker's address if it is not
//! ws://localhost:8338.

use std::{
    sync::{
        Arc,
        atomic::{AtomicI64, Ordering},
        mpsc::channel,
    },
    time::Duration,
};

use queen_component::{Component, Error, Quality, Since};
use serde_json::json;

fn main() -> Result<(), Error> {
    let target = Arc::new(AtomicI64::new(21));
    let (heating, heard) = channel();

    let thermostat = Component::connect("example-cellar-thermostat")?;
    let own_target = Arc::clone(&target);
    thermostat.expose("example-cellar/set_target", move |args| match args {
        [celsius] => Ok(json!(own_target.swap(celsius.as_i64().ok_or("not a number")?, Ordering::Relaxed))),
        _ => Err("set_target takes a temperature".into()),
    })?;
    thermostat.subscribe("example-cellar/temperature", Since::Now, move |args| {
        let is_cold = args[0].as_i64().is_some_and(|celsius| celsius < target.load(Ordering::Relaxed));
        // Nobody listens any more once the example is over.
        let _sent = heating.send(if is_cold { "on" } else { "off" });
    })?;

    let sensor = Component::connect("example-cellar-sensor")?;
    assert_eq!(sensor.call("example-cellar/set_target", &[json!(19)])?, json!(21));
    for (celsius, expected) in [(18, "on"), (20, "off")] {
        sensor.publish("example-cellar/temperature", &[json!(celsius)], Quality::AtLeastOnce)?;
        let state = heard.recv_timeout(Duration::from_secs(30)).expect("the thermostat has heard it");
        println!("{celsius} degrees: heating {state}");
        assert_eq!(state, expected);
    }
    Ok(())
}
