//! Host name lookups for the bus core's connections.
//!
//! `getaddrinfo` blocks and cannot be cancelled, so each name gets its own thread. Callers share a lookup that is in flight: a
//! slow name costs one thread however often it is retried, and delays no other name.

use super::runtime::sleep;
use std::cell::RefCell;
use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, ToSocketAddrs};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Maximum concurrent lookups: one for each node of the largest supported cluster.
const MAX_LOOKUPS: usize = 1024;
const STACK_SIZE: usize = 256 * 1024;
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(50);

type Lookup = Arc<OnceLock<io::Result<Vec<IpAddr>>>>;

thread_local! {
    static LOOKUPS: RefCell<HashMap<String, Lookup>> = RefCell::default();
}

/// Returns all addresses of a host, IPv4 first.
pub(super) async fn resolve(host: &str) -> io::Result<Vec<IpAddr>> {
    match host.parse() {
        Ok(ip) => Ok(vec![ip]),
        Err(_) => resolve_with(host, |host| Ok((host, 0).to_socket_addrs()?.map(|found| found.ip()).collect())).await,
    }
}

async fn resolve_with(host: &str, query: fn(&str) -> io::Result<Vec<IpAddr>>) -> io::Result<Vec<IpAddr>> {
    let lookup = LOOKUPS.with_borrow_mut(|lookups| {
        lookups.retain(|_, lookup| lookup.get().is_none());
        if !lookups.contains_key(host) {
            if lookups.len() >= MAX_LOOKUPS {
                return Err(io::Error::other("too many DNS lookups are in flight: check the name server"));
            }
            let lookup = Lookup::default();
            let (result, name) = (lookup.clone(), host.to_owned());
            std::thread::Builder::new()
                .name("resolver".into())
                .stack_size(STACK_SIZE)
                .spawn(move || result.set(query(&name)))?;
            lookups.insert(host.to_owned(), lookup);
        }
        Ok(lookups[host].clone())
    })?;
    let mut interval = Duration::from_millis(1);
    while lookup.get().is_none() {
        sleep(interval).await;
        interval = MAX_POLL_INTERVAL.min(interval * 2);
    }
    let mut addresses =
        lookup.wait().as_ref().map_err(|error| io::Error::new(error.kind(), error.to_string()))?.clone();
    addresses.sort_by_key(IpAddr::is_ipv6);
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bus::runtime::Runtime;
    use futures_lite::future::poll_once;

    #[test]
    fn abandoned_lookups_of_a_slow_name_do_not_block_another() {
        fn query(host: &str) -> io::Result<Vec<IpAddr>> {
            if host == "slow" {
                std::thread::sleep(Duration::MAX);
            }
            Ok(vec!["::1".parse().unwrap(), "127.0.0.1".parse().unwrap()])
        }
        Runtime::on_epoll().unwrap().run(async {
            for _ in 0..2 * MAX_LOOKUPS {
                assert!(poll_once(resolve_with("slow", query)).await.is_none());
            }
            assert_eq!(format!("{:?}", resolve_with("fast", query).await.unwrap()), "[127.0.0.1, ::1]");
        });
    }
}
