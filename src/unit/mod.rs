//! Runs the user's application beside a manager and a gateway, for `shard-manager up` and `dev`.
//!
//! ```text
//! Application ─ starts, signals, starts again ─▶ child ─▶ its executor
//!      ▲                                                     │ reports on a Unix socket
//!      └── Status ◀── link ─ probes its port, checks its service, admits it
//! ```
//!
//! | When | Then |
//! | --- | --- |
//! | the child ends | What is left of its process group is stopped, and it is started again after a pause. |
//! | its executor joins | It takes no shard until a probe has reached it, and its service is the known one. |
//! | it is another service | It is stopped for good. |
//! | this process is killed | The child gets SIGTERM, and its executor leaves. |

mod application;
mod child;
mod link;
mod service;
mod settings;
mod stop_times;

pub(crate) use application::{Application, Launch, Status, worker_variables};
pub(crate) use child::{Children, Inherited, find_program};
pub(crate) use service::ServiceCheck;
pub(crate) use settings::{GATEWAY_DEFAULTS, Settings, join_options};
pub(crate) use stop_times::StopTimes;
