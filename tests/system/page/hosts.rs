//! Library hosts for the page's tests. Usage: `page-hosts MANAGERS NAME...`, one host for each name.
//!
//! Files in the working directory steer them. A host does not finish preparing while `NAME.preparing` exists, nor loading
//! while `NAME.loading` does. While `calls` exists, each calls its own shards: shard 7 most, and every fourth never.

use leasehold_shards::{Handler, Lease, Lost, Refusal, Shards};
use std::error::Error;
use std::path::Path;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::time::sleep;

const TICK: Duration = Duration::from_millis(100);

struct Host(String);

impl Host {
    async fn finish(&self, step: &str) -> Result<(), Refusal> {
        while Path::new(&format!("{}.{step}", self.0)).exists() {
            sleep(TICK).await;
        }
        Ok(())
    }
}

impl Handler for Host {
    type State = ();

    async fn on_assigned(&self, _: &Lease) -> Result<(), Refusal> {
        self.finish("loading").await
    }

    async fn on_lost(&self, _: &Lease, _: Lost) {}

    async fn on_prepare(&self, _: u32) -> Result<(), Refusal> {
        self.finish("preparing").await
    }
}

fn calls_per_tick(shard: u32) -> u32 {
    match shard {
        7 => 200,
        _ if shard.is_multiple_of(4) => 0,
        _ if shard % 61 == 42 => 20 + shard % 23,
        _ if shard % 19 == 3 => 9,
        _ => 1 + shard % 3,
    }
}

fn call(shards: &Shards<Host>) {
    for lease in shards.held() {
        (0..calls_per_tick(lease.shard())).for_each(|_| drop(shards.enter_shard(lease.shard())));
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let managers = arguments.next().ok_or("usage: page-hosts MANAGERS NAME...")?;
    let hosts = arguments.zip(["zone-a", "zone-b", "zone-c"].into_iter().cycle()).map(async |(name, zone)| {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let builder = leasehold_shards::join(&managers)
            .cluster("orders")
            .service("orders")
            .address(listener.local_addr()?)
            .name(&name)
            .zone(zone);
        Ok::<_, Box<dyn Error>>((builder.start(Host(name)).await?, listener))
    });
    let hosts = futures::future::try_join_all(hosts).await?;
    loop {
        if Path::new("calls").exists() {
            hosts.iter().for_each(|(shards, _)| call(shards));
        }
        sleep(TICK).await;
    }
}
