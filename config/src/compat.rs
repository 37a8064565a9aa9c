//! The released way to load, for programs that apply only [`Loaded::config`].

use crate::{ConfigError, Configuration, Loaded, Sources, load_with_security, quota, security, uplink, uses};

/// Loads `T` from `sources`.
///
/// Kept for released programs. Its successor is [`load_with_security`].
///
/// # Errors
/// Everything that is wrong with the sources, the keys, the values and what they come to together. Also any setting for TLS
/// or tokens: `T` does not hold those, so they would be ignored.
pub fn load<T: Configuration>(sources: &Sources) -> Result<Loaded<T>, ConfigError> {
    let loaded = load_with_security(sources)?;
    if let Some(uplink) = &loaded.uplink {
        return Err(uplink::not_applied(uplink));
    }
    if !loaded.quotas.is_empty() {
        return Err(quota::not_applied());
    }
    if !loaded.uses.is_empty() {
        return Err(uses::not_applied());
    }
    if loaded.security.is_set() { Err(security::not_applied()) } else { Ok(loaded) }
}
