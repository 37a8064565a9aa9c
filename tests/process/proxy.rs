//! An executor that reaches its gateway through an HTTP proxy.

use crate::gateways::member;
use crate::processes::{executor_binary, free_address};
use crate::security::credentials::{self, MEMBER, executor_command, succeeded};
use std::process::Command;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};

/// Leads `CONNECT name` to `gateway`, for the user `me` with the password `p@ss`.
async fn serve(listener: TcpListener, name: String, gateway: String) {
    loop {
        let (mut client, mut head) = (BufReader::new(listener.accept().await.unwrap().0), String::new());
        while client.read_line(&mut head).await.unwrap_or(0) > 2 {}
        let allowed = head.starts_with(&format!("CONNECT {name} HTTP/1.1")) && head.contains("Basic bWU6cEBzcw==");
        let answer = if allowed { "HTTP/1.0 200 OK\r\n\r\n" } else { "HTTP/1.0 407 No\r\n\r\n" };
        if client.write_all(answer.as_bytes()).await.is_ok() && allowed {
            let mut server = TcpStream::connect(&gateway).await.unwrap();
            tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
        }
    }
}

#[test]
fn https_proxy_and_no_proxy_apply_to_tunnels_when_the_executor_is_told_so() {
    let (place, runtime) = (credentials::place(), tokio::runtime::Runtime::new().unwrap());
    let mut manager = place.manager_with(&credentials::member_with(&["--set=lease.profile=lan"]));
    // Nothing listens at `hidden`: only the proxy leads from there to the gateway.
    let (manager, direct, hidden) = (manager.address(), free_address(), free_address());
    let _gateway = member(&place, &manager, &direct, &MEMBER);
    let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
    let proxy = listener.local_addr().unwrap();
    runtime.spawn(serve(listener, hidden.clone(), direct.clone()));
    let start = |via: &str, enabled: bool, prefix: &str, exceptions: &str| {
        let mut command = Command::new(executor_binary());
        command.env("HTTPS_PROXY", format!("{prefix}@{proxy}")).env("NO_PROXY", exceptions);
        let line = format!(
            "serve --set=executor.via={via} --set=executor.proxy_from_env={enabled} --set=oplog.url=sqlite:oplogs \
             --set=listen.grpc=127.0.0.1:0 --set=listen.http=127.0.0.1:0"
        );
        place.begin_as(command, &line.split(' ').chain(MEMBER).collect::<Vec<_>>())
    };

    let _proxied = start(&hidden, true, "http://me:p%40ss", "other.test");
    succeeded(&executor_command(&place, &format!("invoke counter/a get --manager {manager}"), &MEMBER));
    start(&direct, true, "http://me:wrong", "127.0.0.0/8").wait_for_log("tunnel open");
    start(&direct, false, "http://me:wrong", "other.test").wait_for_log("tunnel open");
    start(&hidden, true, "http://me:wrong", "other.test").wait_for_log("check the user and password in HTTPS_PROXY");
    let mut refused = start(&hidden, true, "socks5://me:hunter2", "other.test");
    assert_eq!(refused.ended().code(), Some(78));
    assert!(refused.log().contains("HTTPS_PROXY") && !refused.log().contains("hunter2"), "{}", refused.log());
}
