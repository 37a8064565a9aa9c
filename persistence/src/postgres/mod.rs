//! What every store on PostgreSQL needs. Nothing here depends on a particular store.
//!
//! A *session* is one connection to the server. A *timeline* is PostgreSQL's number for a history of writes, and each
//! promotion of a replica begins a later one. A *pooler* is a proxy such as PgBouncer.
//!
//! | Part | Job |
//! | --- | --- |
//! | `address`, `parameters`, `environment`, `passfile`, `host`, `relay` | What a URL says, and how one host is connected to |
//! | `trust` | Which servers' certificates are accepted |
//! | `gate`, `logins` | How often a refused login is tried again, and whether the password is refused |
//! | `primary`, `timeline`, `promotions`, `history` | Which host is the primary, and which must not be used |
//! | `server` | One store's database: its timeouts, new sessions, and errors that say what to do |
//! | `session`, `backend` | A connection, and its process at the server |
//! | `pool`, `growth`, `progress`, `unsettled` | Shared sessions and their number, slow statements, and sessions that were lost during a write |
//! | `schema` | Groups of tables and their versions |
//! | `charset` | Databases whose encoding lacks characters |
//! | `pooler` | Whether a pooler shares our sessions, at the start or later |
//! | `durability` | What commits wait for |
//! | `error` | Whether a failed write was refused, or has an unknown outcome |
//! | `causes` | The causes of failures that `status` reports |
//! | `vacuum` | What blocks vacuum, for `status` |

pub(crate) mod address;
pub(crate) mod backend;
pub(crate) mod causes;
pub(crate) mod charset;
pub(crate) mod durability;
mod environment;
pub(crate) mod error;
mod gate;
mod growth;
mod history;
pub(crate) mod host;
mod logins;
mod parameters;
mod passfile;
pub(crate) mod pool;
pub(crate) mod pooler;
pub(crate) mod primary;
mod progress;
pub(crate) mod promotions;
mod relay;
pub(crate) mod schema;
pub(crate) mod server;
mod service_file;
pub(crate) mod session;
mod timeline;
mod trust;
pub(crate) mod unsettled;
pub(crate) mod vacuum;

pub(crate) use error::{Error, Failed};
pub(crate) use growth::Limits;
pub(crate) use pool::{Pool, Purpose};
pub(crate) use schema::{Schema, TableGroup};
pub(crate) use server::{Server, Setup, Timeouts};
pub(crate) use session::{Session, within};
