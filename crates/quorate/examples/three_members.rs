//! Runs three members in this process, stops one, and shows that the cluster stays available:
//! `cargo run -p quorate --example three_members`.

use std::net::TcpListener;

use quorate::{Client, Config, Server};

type Error = Box<dyn std::error::Error>;

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Error> {
    // The members must know each other's peer ports in advance. The client ports can be any free ports.
    let ports = free_ports(3)?;
    let url = |port: &u16| format!("http://127.0.0.1:{port}");
    let initial_members: Vec<String> =
        ports.iter().zip(1..).map(|(port, number)| format!("m{number}={}", url(port))).collect();
    let mut members = Vec::new();
    for (port, number) in ports.iter().zip(1..) {
        let config = Config::new(format!("m{number}"))
            .memory_only()
            .listen_client_urls(["http://127.0.0.1:0"])
            .listen_peer_urls([url(port)])
            .initial_cluster(initial_members.join(","));
        members.push(Server::start(config)?);
    }
    for member in &members {
        member.ready().await?;
    }

    let client = Client::new(members.iter().map(|member| member.client_addrs()[0].to_string()))?;
    client.put("color/sky", "blue").await?;
    println!("three members: color/sky = {}", read(&client).await?);

    members.remove(0).shutdown().await;
    client.put("color/sky", "red").await?;
    println!("two members:   color/sky = {}", read(&client).await?);

    for member in members {
        member.shutdown().await;
    }
    Ok(())
}

async fn read(client: &Client) -> Result<String, Error> {
    let entry = client.get("color/sky").await?.ok_or("color/sky is missing")?;
    Ok(String::from_utf8_lossy(&entry.value).into_owned())
}

/// Returns ports that are currently free.
fn free_ports(count: usize) -> Result<Vec<u16>, Error> {
    let listeners: Vec<TcpListener> =
        (0..count).map(|_| TcpListener::bind("127.0.0.1:0")).collect::<Result<_, _>>()?;
    Ok(listeners.iter().map(|listener| Ok(listener.local_addr()?.port())).collect::<std::io::Result<_>>()?)
}
