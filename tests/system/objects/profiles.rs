//! The Rust twin of profiles.py, which describes it.

use axum::routing::{MethodRouter, post};
use axum::{Json, extract::State};
use leasehold_objects::{Error, KindOptions, Objects, Store};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::HashMap;

/// One release: what its name is called, and the field that it adds to each record.
macro_rules! release {
    ($module:ident, $name:ident $(, $email:ident, $zip:ident, $label:ident, $system:ident)?) => {
        mod $module {
            use super::*;

            #[derive(Default, Serialize, Deserialize)]
            #[serde(default)]
            struct Profile {
                $name: String,
                visits: u32,
                address: Address,
                phones: Vec<Phone>,
                devices: HashMap<String, Device>,
                $($email: Option<String>,)?
            }

            #[derive(Default, Serialize, Deserialize)]
            struct Address {
                city: String,
                $($zip: Option<String>,)?
            }

            #[derive(Serialize, Deserialize)]
            struct Phone {
                number: String,
                $($label: Option<String>,)?
            }

            #[derive(Serialize, Deserialize)]
            struct Device {
                seen: u32,
                $($system: Option<String>,)?
            }

            #[derive(Deserialize)]
            struct Call {
                key: String,
                state: Option<Profile>,
            }

            async fn profile(profiles: State<Objects<Profile>>, Json(call): Json<Call>) -> Result<Json<Value>, Error> {
                let turn = profiles.open(&call.key, async |turn| {
                    if let Some(state) = call.state {
                        turn.state = state;
                    } else {
                        turn.state.visits += 1;
                        turn.state.address.city.push('!');
                        turn.state.phones.reverse();
                        turn.state.devices.values_mut().for_each(|device| device.seen += 1);
                    }
                    Ok(Json(json!(turn.state)))
                });
                turn.await
            }

            pub fn route<S>(store: &Store, options: KindOptions) -> Result<MethodRouter<S>, Error> {
                Ok(post(profile).with_state(store.objects_with("profile", options)?))
            }
        }
    };
}

release!(first, name);
release!(second, name, email, zip, label, system);
release!(third, title, email, zip, label, system);

fn rename(row: &mut Value) {
    if let Some(fields) = row.as_object_mut()
        && let Some(name) = fields.remove("name")
    {
        fields.entry("title").or_insert(name);
    }
}

pub fn route<S>(store: &Store, release: u8) -> Result<MethodRouter<S>, Error> {
    match release {
        1 => first::route(store, KindOptions::default()),
        2 => second::route(store, KindOptions::default()),
        _ => third::route(store, KindOptions::default().migrate(rename)),
    }
}
