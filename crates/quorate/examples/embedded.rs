//! Runs a member inside this program: `cargo run -p quorate --example embedded`.
//!
//! The member keeps its data in memory. Replace `memory_only` with `data_dir` to store it on disk.

use quorate::{Config, Server};

#[tokio::main(flavor = "current_thread")]
pub async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let config = Config::new("m1")
        .memory_only()
        .listen_client_urls(["http://127.0.0.1:0"])
        .listen_peer_urls(["http://127.0.0.1:0"]);
    let server = Server::start(config)?;
    server.ready().await?;

    let client = server.client();
    client.put("greeting", "hello").await?;
    let entry = client.get("greeting").await?.ok_or("the key that was just written is missing")?;
    println!("greeting = {}", String::from_utf8_lossy(&entry.value));
    println!("other programs can reach this member at {}", server.client_addrs()[0]);

    server.shutdown().await;
    Ok(())
}
