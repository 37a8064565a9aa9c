//! Runs the user's application beside a manager and a gateway, for `shard-manager up` and `dev`.
//!
//! The application is a child process, and must get shards only while it can serve them. So the unit restarts it when it
//! ends or hangs, and its executor takes no shard until the unit *admits* it. A *life* of the application lasts from one
//! start of the child to its end. A *copy* is one of several applications that a unit runs with the same command.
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
//! | another unit has this one's address | It is not started, unless it has been ready before. |
//! | its executor joins | It is admitted once a probe has reached its port, and it has proved to be the cluster's service. |
//! | a second process joins | That process is refused. The first is admitted only if the application survives this. |
//! | its heartbeats stop | It is not ready, and is killed after `--hung-after`. |
//! | a link to another unit or the database is broken | Its executor is not admitted, or is told to step aside. |
//! | its temporary files are removed | They are made again within seconds, and before each start. |
//! | it is another service | It is stopped for good. |
//! | this process is killed | The child gets SIGTERM, and its executor leaves through another manager. |

mod application;
mod child;
mod clearance;
mod copies;
mod exits;
mod folder;
mod joining;
mod link;
mod obstacle;
mod processes;
mod service;
mod settings;
mod signals;
mod status;
mod stop_times;
mod twins;
mod watchdog;

pub(crate) use application::{Application, Launch, worker_variables};
pub(crate) use child::{Children, Inherited, find_program};
pub(crate) use clearance::Clearance;
pub(crate) use copies::{Copies, Statuses};
pub(crate) use folder::restore_folder;
pub(crate) use obstacle::CUT_OFF;
pub(crate) use service::ServiceCheck;
pub(crate) use settings::{Settings, UNIT_DEFAULTS, join_options};
pub(crate) use status::Status;
pub(crate) use stop_times::StopTimes;
pub(crate) use twins::TwinCheck;
pub(crate) use watchdog::HungAfter;
