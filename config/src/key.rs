//! The description of one key: its name, kind, default and meaning.

use crate::kind::Kind;

/// One configuration key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Key {
    /// `section.name`.
    pub path: &'static str,
    /// What its value may be.
    pub kind: Kind,
    /// What applies when the key is not set.
    pub default: Default,
    /// What it does, as a sentence.
    pub meaning: &'static str,
}

/// What applies when a key is not set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Default {
    /// This value, in text form.
    Text(&'static str),
    /// The key has no default value.
    Unset {
        /// What happens while the key is unset, in words.
        then: &'static str,
        /// A value to show in the sample file, commented out.
        example: &'static str,
    },
}

impl Key {
    /// The section: the part of the path before the first dot.
    #[must_use]
    pub fn section(&self) -> &'static str {
        self.path.split_once('.').map_or("", |(section, _)| section)
    }

    /// What is accepted, in words.
    pub(crate) fn accepted(&self) -> String {
        if *self == crate::uses::AGENTS_USES {
            leasehold_model::uses::ACCEPTED.to_owned()
        } else if *self == crate::forwarding::KEY {
            format!("one or more of {}", leasehold_model::forwarding::ACCEPTED_KEYS)
        } else if *self == crate::forwarding::TRUSTED_PROXIES {
            crate::forwarding::ACCEPTED_PROXIES.to_owned()
        } else if *self == crate::forwarding::CORS_ORIGINS {
            crate::forwarding::ACCEPTED_ORIGINS.to_owned()
        } else {
            self.kind.accepted()
        }
    }

    /// Whether an empty text is a value of this key, which switches its feature off.
    pub(crate) fn may_be_empty(&self) -> bool {
        matches!(self.default, Default::Unset { .. }) || *self == crate::failover::DEMOTION_TIME
    }

    /// Whether this key is inside the TOML table `path`.
    #[must_use]
    pub(crate) fn is_in(&self, path: &str) -> bool {
        self.path.strip_prefix(path).is_some_and(|rest| rest.starts_with('.'))
    }

    /// The name within the section.
    #[must_use]
    pub fn name(&self) -> &'static str {
        self.path.split_once('.').map_or(self.path, |(_, name)| name)
    }

    /// Whether `value` is this key's default. `read` parses the default's text.
    pub(crate) fn is_default<T: PartialEq>(&self, value: &T, read: impl FnOnce(&str) -> Option<T>) -> bool {
        match self.default {
            Default::Text(text) => read(text).as_ref() == Some(value),
            Default::Unset { .. } => false,
        }
    }

    /// The environment variable that sets it.
    #[must_use]
    pub fn variable(&self) -> String {
        format!("{}{}", crate::source::ENV_PREFIX, self.path.to_uppercase().replace('.', "__"))
    }
}
