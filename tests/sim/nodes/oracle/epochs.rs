//! Checks that a node has saved its votes, its configuration epoch and its list of voters before it sends them on the cluster bus.

use super::files;
use crate::kernel::HostId;
use crate::kernel::disk::View;

const FAILOVER_AUTH_ACK: u64 = 6;
/// The offset in a packet of the ID of the sender's primary, which is all zeroes if it has none.
const PRIMARY_ID: usize = 2128;

/// The offset of the slot bitmap. In a group, it holds a text that ends with the list.
const SLOTS: usize = 80;
/// The size of the tag that follows each packet of a group.
const TAG: usize = 32;

/// Returns the epoch and the version in `GROUP,EPOCH,VERSION,VOTER...`.
fn stamp_of(list: &str) -> Option<(u64, u64)> {
    let mut numbers = list.split(',').skip(1).map(|number| number.parse().ok());
    numbers.next()?.zip(numbers.next()?)
}

/// Checks that the list in a packet is durable.
fn check_list(host: HostId, packet: &[u8]) {
    let text = packet[SLOTS..].split(|byte| *byte == 0).next().and_then(|text| str::from_utf8(text).ok());
    let Some(sent) = text.and_then(|text| stamp_of(text.split(' ').nth(3)?)) else { return };
    let files =
        ["nodes.conf", "nodes.conf.new"].into_iter().filter_map(|name| files::read(host, View::Durable, name, 0));
    let saved =
        files.filter_map(|(_, bytes)| stamp_of(String::from_utf8_lossy(&bytes).split_once(" voters ")?.1)).max();
    assert!(saved >= Some(sent), "the list {sent:?} is sent before it is durable");
}

/// Returns the highest number that `find` gets from a line of nodes.conf, or of its unfinished replacement.
fn saved(host: HostId, view: View, find: impl Fn(&str) -> Option<&str>) -> u64 {
    let files = ["nodes.conf", "nodes.conf.new"].into_iter().filter_map(|name| files::read(host, view, name, 0));
    let highest = |text: &str| text.lines().filter_map(|line| find(line)?.parse().ok()).max();
    files.filter_map(|(_, bytes)| highest(&String::from_utf8_lossy(&bytes))).max().unwrap_or(0)
}

/// Checks the packets at the start of `bytes`. `checked` is the highest configuration epoch that was found on this disk.
pub fn check(host: HostId, mut bytes: &[u8], checked: &mut u64) {
    while bytes.starts_with(b"RCmb") && bytes.len() > PRIMARY_ID {
        let number = |at: usize, size: usize| bytes[at..at + size].iter().fold(0, |sum, it| sum << 8 | u64::from(*it));
        let (length, kind, current_epoch, config_epoch) = (number(4, 4), number(12, 2), number(16, 8), number(24, 8));
        if kind == FAILOVER_AUTH_ACK {
            let vote = saved(host, View::Durable, |line| line.split_once("lastVoteEpoch ")?.1.split(' ').next());
            assert!(vote >= current_epoch, "the vote of epoch {current_epoch} is sent before it is durable");
        }
        if length > PRIMARY_ID as u64 && kind <= FAILOVER_AUTH_ACK && bytes[PRIMARY_ID] == 0 && config_epoch > *checked
        {
            *checked = saved(host, View::Cached, |line| line.split(' ').nth(6).filter(|_| line.contains("myself")));
            assert!(*checked >= config_epoch, "configuration epoch {config_epoch} is announced before it is saved");
        }
        check_list(host, bytes);
        bytes = bytes.get(length as usize..).unwrap_or_default();
        if !bytes.starts_with(b"RCmb") {
            bytes = bytes.get(TAG..).unwrap_or_default();
        }
    }
}
