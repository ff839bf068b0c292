//! AlterConfigs, which replaces all configs of a topic or a group, and IncrementalAlterConfigs, which changes some.

use queen_kafka::{
    KafkaError,
    config::{self, Configs, Definition},
};
use queen_wire::kafka::{alter_configs as whole, incremental_alter_configs as incremental};

use super::{
    Call, Host,
    describe_configs::{GROUP, TOPIC, resource_of},
    for_each, group_configs, remove_repeats,
    users::invalid,
};

/// The operations that set a config, and that put it back to its default.
const SET: i8 = 0;
const DELETE: i8 = 1;

pub(super) async fn serve<'a>(call: Call<'_, impl Host>, mut request: whole::Request<'a>) -> whole::Response<'a> {
    call.prepare(request.resources.iter().map(|it| resource_of(it.resource_type, it.resource_name))).await;
    let repeated =
        remove_repeats(&mut request.resources, |resource| (resource.resource_type, resource.resource_name)).await;
    let responses = for_each(request.resources.into_iter().enumerate(), async |(place, mut resource)| {
        let key = (resource.resource_type, resource.resource_name);
        let has_repeats =
            repeated.contains(&key) || !remove_repeats(&mut resource.configs, |config| config.name).await.is_empty();
        let altered = alter(call, key, has_repeats, request.validate_only, |configs| {
            configs.clear();
            resource.configs.iter().try_for_each(|config| {
                config::alter(configs, definition(resource.resource_type, config.name)?, SET, config.value)
            })
        });
        describe(key, altered.await.inspect_err(|error| call.audit_refusal(place, key.1, request.validate_only, error)))
    });
    whole::Response { throttle_time_ms: 0, responses: responses.await }
}

pub(super) async fn serve_incremental<'a>(
    call: Call<'_, impl Host>,
    mut request: incremental::Request<'a>,
) -> incremental::Response<'a> {
    call.prepare(request.resources.iter().map(|it| resource_of(it.resource_type, it.resource_name))).await;
    let repeated =
        remove_repeats(&mut request.resources, |resource| (resource.resource_type, resource.resource_name)).await;
    let responses = for_each(request.resources.into_iter().enumerate(), async |(place, mut resource)| {
        let key = (resource.resource_type, resource.resource_name);
        let has_repeats =
            repeated.contains(&key) || !remove_repeats(&mut resource.configs, |config| config.name).await.is_empty();
        let altered = alter(call, key, has_repeats, request.validate_only, |configs| {
            resource.configs.iter().try_for_each(|config| {
                match definition(resource.resource_type, config.name) {
                    // The name is unknown, so it is not set. Tools remove configs that only older Kafkas have.
                    Err(_) if config.config_operation == DELETE => Ok(()),
                    found => config::alter(configs, found?, config.config_operation, config.value),
                }
            })
        });
        describe(key, altered.await.inspect_err(|error| call.audit_refusal(place, key.1, request.validate_only, error)))
    });
    incremental::Response { throttle_time_ms: 0, responses: responses.await }
}

fn definition(resource_type: i8, name: &str) -> Result<Definition, KafkaError> {
    if resource_type == GROUP { config::group::named(name) } else { Definition::named(name) }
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
    if resource_type == GROUP {
        return group_configs::alter(call, name, validate_only, change).await;
    }
    if resource_type != TOPIC {
        return Err(invalid("Only topics and groups can be altered; the broker's settings are environment variables"));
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
