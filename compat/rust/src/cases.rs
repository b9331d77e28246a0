//! Each case of the mode "operations" leaves the bucket "compat" behind.

use std::{error::Error, time::Duration};

use async_nats::jetstream::{
    Context,
    context::UpdateKeyValueErrorKind,
    kv::{Config, CreateErrorKind, Entry, Operation, Store, UpdateErrorKind, Watch},
    stream::{Source, StorageType},
};
use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, future::try_join_all};

use crate::Result;

fn config(bucket: &str) -> Config {
    Config { bucket: bucket.into(), history: 5, ..Default::default() }
}

/// Returns KEY=VALUE, or KEY OPERATION.
fn describe(entry: Entry) -> String {
    match entry.operation {
        Operation::Put => format!("{}={}", entry.key, String::from_utf8_lossy(&entry.value)),
        operation => format!("{} {operation:?}", entry.key),
    }
}

async fn expect(watcher: &mut Watch, want: &[&str]) -> Result {
    let got: Vec<_> = watcher.take(want.len()).map_ok(describe).try_collect().await?;
    assert_eq!(got, want);
    Ok(())
}

async fn keys(kv: &Store) -> Result<Vec<String>> {
    Ok(kv.keys().await?.try_collect().await?)
}

async fn history(kv: &Store, key: &str) -> Result<Vec<String>> {
    Ok(kv.history(key).await?.map_ok(describe).try_collect().await?)
}

#[track_caller]
fn refused<T>(result: std::result::Result<T, impl Error>, text: &str) {
    let error = format!("{:?}", result.err().expect("no error"));
    assert!(error.contains(text), "{error} lacks {text:?}");
}

pub async fn buckets(js: Context) -> Result {
    assert_eq!(js.stream_names().try_next().await?, None);
    refused(js.stream_by_subject("nothing").await, "NotFound");
    refused(js.get_key_value("compat").await, "10059");
    assert_eq!(js.update_key_value(config("compat")).await.unwrap_err().kind(), UpdateKeyValueErrorKind::NotFound);
    let hour = Duration::from_secs(3600);
    let limits =
        Config { max_age: hour, max_bytes: 1 << 20, max_value_size: 1024, compression: true, ..config("compat") };
    js.create_key_value(limits.clone()).await?;
    let kv = js.create_key_value(limits.clone()).await?;
    refused(js.create_key_value(config("compat")).await, "10058");
    kv.put("a", "1".into()).await?;
    refused(kv.put("a", vec![0; 2048].into()).await, "10054");
    js.update_key_value(Config { history: 6, ..limits.clone() }).await?;
    let s = js.get_key_value("compat").await?.status().await?;
    assert_eq!((s.bucket(), s.values(), s.history(), s.max_age()), ("compat", 1, 6, hour));
    let kv = js.create_or_update_key_value(Config { history: 7, ..limits }).await?;
    assert_eq!(kv.status().await?.history(), 7);
    assert_eq!(js.stream_names().try_collect::<Vec<_>>().await?, ["KV_compat"]);
    assert!(js.delete_key_value("compat").await?.success);
    refused(js.get_key_value("compat").await, "10059");
    let kv = js.create_or_update_key_value(Config { storage: StorageType::Memory, ..config("compat") }).await?;
    assert_eq!(kv.status().await?.info.config.storage, StorageType::Memory);
    Ok(())
}

pub async fn reads_and_writes(js: Context) -> Result {
    let kv = js.create_key_value(config("compat")).await?;
    let binary = Bytes::from_static(b"\x00\xff\r\n");
    assert_eq!(kv.get("a").await?, None);
    assert_eq!(kv.create("a", "1".into()).await?, 1);
    assert_eq!(kv.create("a", "again".into()).await.unwrap_err().kind(), CreateErrorKind::AlreadyExists);
    assert_eq!(kv.update("a", binary.clone(), 1).await?, 2);
    assert_eq!(kv.update("a", "late".into(), 1).await.unwrap_err().kind(), UpdateErrorKind::WrongLastRevision);
    assert_eq!(kv.put("b/c=d.e", "".into()).await?, 3);
    let e = kv.entry("a").await?.ok_or("no entry")?;
    assert_eq!((&*e.bucket, &*e.key, e.value, e.revision, e.operation), ("compat", "a", binary, 2, Operation::Put));
    assert!(e.created.year() > 2020);
    assert_eq!(kv.get("b/c=d.e").await?, Some("".into()));
    assert_eq!(kv.entry_for_revision("a", 1).await?.map(describe), Some("a=1".into()));
    assert!(kv.entry_for_revision("a", 3).await?.is_none());
    assert!(kv.entry_for_revision("a", 99).await?.is_none());
    refused(kv.delete_expect_revision("a", Some(1)).await, "WrongLastRevision");
    kv.delete_expect_revision("a", Some(2)).await?;
    assert_eq!(kv.get("a").await?, None);
    assert_eq!(kv.entry("a").await?.map(describe), Some("a Delete".into()));
    assert_eq!(kv.create("a", "5".into()).await?, 5);
    refused(kv.purge_expect_revision("a", Some(4)).await, "WrongLastRevision");
    kv.purge_expect_revision("a", Some(5)).await?;
    assert!(kv.entry_for_revision("a", 5).await?.is_none());
    assert_eq!(kv.create("a", "7".into()).await?, 7);
    Ok(())
}

pub async fn keys_and_history(js: Context) -> Result {
    let kv = js.create_key_value(Config { history: 3, ..config("compat") }).await?;
    assert!(keys(&kv).await?.is_empty());
    assert!(history(&kv, "a").await?.is_empty());
    for (key, value) in [("a", "1"), ("a", "2"), ("a", "3"), ("a", "4"), ("b", "x"), ("c", "x")] {
        kv.put(key, value.into()).await?;
    }
    kv.delete("c").await?;
    assert_eq!(keys(&kv).await?, ["a", "b"]);
    assert_eq!(history(&kv, "a").await?, ["a=2", "a=3", "a=4"]);
    assert_eq!(history(&kv, "c").await?, ["c=x", "c Delete"]);
    kv.purge("a").await?;
    assert_eq!(history(&kv, "a").await?, ["a Purge"]);
    Ok(())
}

/// The values exceed a flow control window.
pub async fn many_keys(js: Context) -> Result {
    let kv = js.create_key_value(config("compat")).await?;
    let names: Vec<_> = (0..600).map(|i| format!("k{i:03}")).collect();
    try_join_all(names.iter().map(|key| kv.put(key, vec![0; 8192].into()))).await?;
    let mut listed = keys(&kv).await?;
    listed.sort();
    assert_eq!(listed, names);
    let entries: Vec<_> = kv.watch_with_history(">").await?.take(names.len()).try_collect().await?;
    assert_eq!(entries.iter().position(|e| e.seen_current), Some(names.len() - 1));
    Ok(())
}

pub async fn watches(js: Context) -> Result {
    let kv = js.create_key_value(config("compat")).await?;
    for (key, value) in [("a.x", "1"), ("a.x", "2"), ("a.y", "3"), ("b", "4")] {
        kv.put(key, value.into()).await?;
    }
    kv.delete("a.y").await?;
    // Each watcher has its initial entries, and its later ones.
    let mut expected: [(Watch, &[&str], &[&str]); 7] = [
        (kv.watch("a.*").await?, &[], &["a.x Purge"]),
        (kv.watch_all().await?, &[], &["a.x Purge", "b=5"]),
        (kv.watch_many(["b", "c"]).await?, &[], &["b=5"]),
        (kv.watch_with_history("a.>").await?, &["a.x=2", "a.y Delete"], &["a.x Purge"]),
        (kv.watch_many_with_history(["a.x", "b"]).await?, &["a.x=2", "b=4"], &["a.x Purge", "b=5"]),
        (kv.watch_from_revision("a.y", 2).await?, &["a.y=3", "a.y Delete"], &[]),
        (kv.watch_all_from_revision(4).await?, &["b=4", "a.y Delete"], &["a.x Purge", "b=5"]),
    ];
    for (watcher, initial, _) in &mut expected {
        expect(watcher, initial).await?;
    }
    kv.purge("a.x").await?;
    kv.put("b", "5".into()).await?;
    for (watcher, _, later) in &mut expected {
        expect(watcher, later).await?;
    }
    Ok(())
}

pub async fn ttls(js: Context) -> Result {
    let second = Duration::from_secs(1);
    let kv = js.create_key_value(Config { history: 1, limit_markers: Some(60 * second), ..config("compat") }).await?;
    let mut watcher = kv.watch_all().await?;
    kv.create_with_ttl("a", "1".into(), 2 * second).await?;
    expect(&mut watcher, &["a=1", "a Purge"]).await?;
    assert_eq!(kv.get("a").await?, None);
    let revision = kv.put("b", "2".into()).await?;
    kv.purge_expect_revision_with_ttl("b", revision, second).await?;
    kv.purge_with_ttl("c", second).await?;
    while kv.entry("b").await?.is_some() || kv.entry("c").await?.is_some() {
        tokio::time::sleep(second / 10).await;
    }
    Ok(())
}

pub async fn expired_keys(js: Context) -> Result {
    let own = js.create_key_value(Config { max_age: Duration::from_secs(1), ..config("compat") }).await?;
    own.put("gone", "v".into()).await?;
    let marked = js.get_key_value("marked").await?;
    for (kv, marker) in [(own, None), (marked, Some("gone Purge"))] {
        while kv.get("gone").await?.is_some() {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert_eq!(kv.entry("gone").await?.map(describe).as_deref(), marker);
        assert_eq!(kv.entry_for_revision("gone", 1).await?.map(describe), None);
        assert!(keys(&kv).await?.is_empty());
        assert_eq!(history(&kv, "gone").await?, marker.as_slice());
        let mut watcher = kv.watch_with_history(">").await?;
        kv.put("end", "v".into()).await?;
        expect(&mut watcher, &[marker.as_slice(), &["end=v"]].concat()).await?;
        kv.create("gone", "again".into()).await?;
    }
    js.delete_key_value("compat").await?;
    Ok(())
}

pub async fn copies(js: Context) -> Result {
    js.create_key_value(config("compat")).await?.put("a", "1".into()).await?;
    let origin = Source { name: "compat".into(), ..Default::default() };
    let mirror = js.create_key_value(Config { mirror: Some(origin.clone()), ..config("mirror") }).await?;
    let sourced = js.create_key_value(Config { sources: Some(vec![origin]), ..config("sourced") }).await?;
    for copy in [mirror, sourced] {
        while js.get_key_value(&copy.name).await?.status().await?.values() != 1 {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        js.delete_key_value(copy.name).await?;
    }
    Ok(())
}

pub async fn declare(js: Context) -> Result {
    js.create_key_value(config("rust")).await?.put("secret", "x".into()).await?;
    Ok(())
}

pub async fn restricted(js: Context) -> Result {
    js.create_or_update_key_value(config("rust")).await?;
    let kv = js.create_key_value(config("rust")).await?;
    assert!(keys(&kv).await?.is_empty());
    let mut watcher = kv.watch_with_history(">").await?;
    let first = kv.create("cart.a", "1".into()).await?;
    kv.update("cart.a", "2".into(), first).await?;
    assert_eq!(kv.entry_for_revision("cart.a", first).await?.map(describe), Some("cart.a=1".into()));
    assert_eq!(keys(&kv).await?, ["cart.a"]);
    assert_eq!(history(&kv, "cart.a").await?, ["cart.a=1", "cart.a=2"]);
    expect(&mut watcher, &["cart.a=1", "cart.a=2"]).await?;
    kv.delete("cart.a").await?;
    kv.create("cart.a", "3".into()).await?;
    kv.purge("cart.a").await?;
    expect(&mut watcher, &["cart.a Delete", "cart.a=3", "cart.a Purge"]).await?;
    refused(kv.put("secret", "y".into()).await, "may not write the key secret");
    refused(kv.get("secret").await, "may not read the key secret");
    refused(js.delete_key_value("rust").await, "may not");
    Ok(())
}
