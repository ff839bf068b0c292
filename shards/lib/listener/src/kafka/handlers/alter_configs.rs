//! AlterConfigs, which replaces all configs of a topic, and IncrementalAlterConfigs, which changes some.

use queen_kafka::{
    KafkaError,
    config::{self, Configs},
};
use queen_wire::kafka::{alter_configs as whole, incremental_alter_configs as incremental};

use super::{
    Call, Host,
    describe_configs::{TOPIC, resource_of},
    for_each, remove_repeats,
    users::invalid,
};

/// The operation that puts a config back to its default.
const DELETE: i8 = 1;

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, mut request: whole::Request<'a>) -> whole::Response<'a> {
    let repeated =
        remove_repeats(&mut request.resources, |resource| (resource.resource_type, resource.resource_name)).await;
    let responses = for_each(request.resources, async |mut resource| {
        let key = (resource.resource_type, resource.resource_name);
        let has_repeats =
            repeated.contains(&key) || !remove_repeats(&mut resource.configs, |config| config.name).await.is_empty();
        let altered = alter(call, key, has_repeats, request.validate_only, |configs| {
            configs.clear();
            resource.configs.iter().try_for_each(|config| config::set(configs, config.name, config.value))
        });
        describe(key, altered.await)
    });
    whole::Response { throttle_time_ms: 0, responses: responses.await }
}

pub(super) async fn serve_incremental<'a>(
    call: Call<'_, impl Host>,
    mut request: incremental::Request<'a>,
) -> incremental::Response<'a> {
    let repeated =
        remove_repeats(&mut request.resources, |resource| (resource.resource_type, resource.resource_name)).await;
    let responses = for_each(request.resources, async |mut resource| {
        let key = (resource.resource_type, resource.resource_name);
        let has_repeats =
            repeated.contains(&key) || !remove_repeats(&mut resource.configs, |config| config.name).await.is_empty();
        let altered = alter(call, key, has_repeats, request.validate_only, |configs| {
            resource.configs.iter().try_for_each(|config| {
                match config::alter(configs, config.name, config.config_operation, config.value) {
                    // The name is unknown, so it is not set. Tools remove configs that only older Kafkas have.
                    Err(_) if config.config_operation == DELETE => Ok(()),
                    altered => altered,
                }
            })
        });
        describe(key, altered.await)
    });
    incremental::Response { throttle_time_ms: 0, responses: responses.await }
}

async fn alter(
    call: Call<'_, impl Host>,
    (resource_type, name): (i8, &str),
    has_repeats: bool,
    validate_only: bool,
    change: impl Fn(&mut Configs) -> Result<(), KafkaError>,
) -> Result<(), KafkaError> {
    call.authorize(resource_of(resource_type, name)).await?;
    if has_repeats {
        return Err(invalid("A request can name each resource and each config once"));
    }
    if resource_type != TOPIC {
        return Err(invalid("Only topics can be altered; the broker's settings are environment variables"));
    }
    let default_ms = call.kafka.config.default_retention_ms;
    let change = |configs: &mut Configs| {
        config::change_with_default_retention(configs, default_ms, |configs| config::check_lags(configs, &change))
    };
    call.configure(name, validate_only, |topic| config::patch(&topic.get().row.queue.options, change)).await
}

fn describe((resource_type, name): (i8, &str), altered: Result<(), KafkaError>) -> whole::ResponseResource<'_> {
    let KafkaError { code, message } = altered.err().unwrap_or_default();
    whole::ResponseResource { error_code: code, error_message: message, resource_type, resource_name: name.into() }
}
