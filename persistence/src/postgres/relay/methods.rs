//! libpq's `require_auth`: the ways in which a server may ask us to log in.

use crate::postgres::parameters::Setting;

const KNOWN: [&str; 7] = ["none", "password", "md5", "scram-sha-256", "gss", "sspi", "oauth"];

/// The methods that are allowed.
#[derive(Debug, Clone)]
pub(crate) struct Methods {
    setting: Setting,
    allowed: Vec<&'static str>,
}

impl Methods {
    /// Reads a list of the allowed methods, or of the forbidden ones with `!` before each.
    pub fn parse(setting: Setting) -> Result<Self, String> {
        let is_negated = setting.value.starts_with('!');
        let prefix = if is_negated { "!" } else { "" };
        let mut named = Vec::new();
        for word in setting.value.split(',') {
            let Some(method) = word.strip_prefix(prefix).filter(|it| KNOWN.contains(it)) else {
                return Err(setting.not_accepted(&format!("a list of {}, with ! before all or none", KNOWN.join(", "))));
            };
            named.push(method);
        }

        let allowed = KNOWN.into_iter().filter(|it| named.contains(it) != is_negated).collect();
        Ok(Self { setting, allowed })
    }

    pub(super) fn check(&self, method: &str) -> sqlx::Result<()> {
        if self.allowed.contains(&method) {
            return Ok(());
        }
        let Setting { name, value } = &self.setting;
        let why = format!("{name}={value}, but the server's method is {method}; change that in pg_hba.conf");
        Err(sqlx::Error::Configuration(why.into()))
    }
}
