//! The key/value operations of async-nats. clients_test.go describes the modes.

mod cases;

use std::{env, error::Error, time::Duration};

use async_nats::{Client, ConnectOptions, jetstream};
use futures_util::StreamExt;

type Result<T = ()> = std::result::Result<T, Box<dyn Error + Send + Sync>>;

const WAIT: Duration = Duration::from_secs(30);

/// Connects as docs/connect.md shows.
async fn connect() -> Result<Client> {
    let nc = ConnectOptions::with_user_and_password(env::var("NATS_USER")?, env::var("NATS_PASSWORD")?)
        .add_root_certificates("ca.pem".into())
        .ping_interval(Duration::from_secs(1))
        .connection_timeout(Duration::from_secs(2))
        .connect(env::var("NATS_URL")?.split(',').collect::<Vec<_>>())
        .await?;
    Ok(nc)
}

/// Runs a case in a task of its own, so that a failed assertion ends only that case, and prints the result as TAP.
async fn report(number: usize, name: &str, case: impl Future<Output = Result> + Send + 'static) {
    match tokio::spawn(tokio::time::timeout(2 * WAIT, case)).await {
        Ok(Ok(Ok(()))) => println!("ok {number} - {name}"),
        failure => println!("not ok {number} - {name}\n  {failure:?}"),
    }
}

async fn watch(js: jetstream::Context) -> Result {
    let mut watcher = js.get_key_value("watched").await?.watch_with_history(">").await?;
    while let Some(entry) = watcher.next().await {
        // An error reports missed heartbeats, after which the watcher continues.
        if let Ok(entry) = entry {
            println!("{}", entry.revision);
        }
    }
    Err("the watcher ended".into())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result {
    let mut js = jetstream::new(connect().await?);
    match env::args().nth(1).as_deref() {
        Some("watch") => return watch(js).await,
        Some("declare") => report(1, "declare", cases::declare(js)).await,
        Some("restricted") => report(1, "restricted", cases::restricted(js)).await,
        Some("expiry") => report(1, "expired_keys", cases::expired_keys(js)).await,
        Some("operations") => {
            js.set_timeout(WAIT);
            let mut number = 0;
            macro_rules! run {
                ($($case:ident),*) => {$(
                    number += 1;
                    report(number, stringify!($case), cases::$case(js.clone())).await;
                    js.delete_key_value("compat").await?;
                )*};
            }
            run!(buckets, reads_and_writes, keys_and_history, many_keys, watches, ttls, copies);
        }
        mode => return Err(format!("unknown mode {mode:?}").into()),
    }
    Ok(())
}
