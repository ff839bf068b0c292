//! The proxy that the environment names.

use std::env;

use ureq::{Proxy, http::Uri};

use super::is_local;

/// `None` if the broker is called directly.
pub(super) fn for_url(url: &Uri) -> Option<Proxy> {
    let named =
        Proxy::try_from_env().filter(|proxy| !is_local(url) && !proxy.is_no_proxy(url) && !has_exempt_prefix(url))?;
    // In a tunnel, the proxy's own refusal cannot be taken for the broker's.
    let mut proxy = Proxy::builder(named.protocol()).host(named.host()).port(named.port()).force_tunnel(true);
    if let Some(user) = named.username() {
        proxy = proxy.username(user).password(named.password().unwrap_or_default());
    }
    Some(proxy.resolve_target(named.resolve_target()).build().unwrap_or(named))
}

/// Whether the host begins with an entry of `NO_PROXY` that ends in a dot, such as `10.`. ureq only knows `10.*`.
fn has_exempt_prefix(url: &Uri) -> bool {
    let entries = env::var("NO_PROXY").or_else(|_| env::var("no_proxy")).unwrap_or_default().to_ascii_lowercase();
    let host = url.host().unwrap_or_default().to_ascii_lowercase();
    entries.split(',').map(str::trim).any(|entry| entry.ends_with('.') && host.starts_with(entry))
}
