//! The worker of app.py, on the Rust library.

use leasehold_objects::{Client, Error, Kind, Method, Secret, connect_from_env};

const ADD: Method<u64, (), u64> = Kind::new("visits").method("add");

#[tokio::main]
async fn main() -> Result<(), Error> {
    let client = Client::for_worker(leasehold_shards::join_from_env(), Secret::store(connect_from_env())).await?;
    println!("the worker has counted {}", client.call(ADD, "from-worker", ()).await?);
    Ok(())
}
