//! Kinds of keyspace event.

/// A bit set of keyspace event classes. Each flag below is documented with its letter in `notify-keyspace-events`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Class(pub u32);

impl Class {
    /// K: publish to `__keyspace@db__:key`.
    pub const KEYSPACE: Class = Class(1 << 0);
    /// E: publish to `__keyevent@db__:event`.
    pub const KEYEVENT: Class = Class(1 << 1);
    /// g: generic commands.
    pub const GENERIC: Class = Class(1 << 2);
    /// $: strings.
    pub const STRING: Class = Class(1 << 3);
    /// l: lists.
    pub const LIST: Class = Class(1 << 4);
    /// s: sets.
    pub const SET: Class = Class(1 << 5);
    /// h: hashes.
    pub const HASH: Class = Class(1 << 6);
    /// z: sorted sets.
    pub const ZSET: Class = Class(1 << 7);
    /// x: expired keys.
    pub const EXPIRED: Class = Class(1 << 8);
    /// e: evicted keys.
    pub const EVICTED: Class = Class(1 << 9);
    /// t: streams.
    pub const STREAM: Class = Class(1 << 10);
    /// m: misses.
    pub const KEY_MISS: Class = Class(1 << 11);
    /// d: modules, which here means JSON documents.
    pub const MODULE: Class = Class(1 << 13);
    /// n: new keys.
    pub const NEW: Class = Class(1 << 14);
    /// o: keys whose whole value is replaced.
    pub const OVERWRITTEN: Class = Class(1 << 15);
    /// c: keys whose type changes.
    pub const TYPE_CHANGED: Class = Class(1 << 16);
    /// a: arrays. This node never emits events of this class.
    pub const ARRAY: Class = Class(1 << 17);
    /// S: publish hash fields to `__subkeyspace@db__:key`.
    pub const SUBKEYSPACE: Class = Class(1 << 18);
    /// T: publish hash fields to `__subkeyevent@db__:event`.
    pub const SUBKEYEVENT: Class = Class(1 << 19);
    /// I: publish to `__subkeyspaceitem@db__:key\nfield`.
    pub const SUBKEYSPACE_ITEM: Class = Class(1 << 20);
    /// V: publish hash fields to `__subkeyspaceevent@db__:event|key`.
    pub const SUBKEYSPACE_EVENT: Class = Class(1 << 21);

    /// All channel types whose notifications include hash field names.
    pub const SUBKEY_CHANNELS: Class =
        Class(Self::SUBKEYSPACE.0 | Self::SUBKEYEVENT.0 | Self::SUBKEYSPACE_ITEM.0 | Self::SUBKEYSPACE_EVENT.0);
    /// The events that depend on what a key held before a write.
    pub const REPLACEMENT: Class = Class(Self::NEW.0 | Self::OVERWRITTEN.0 | Self::TYPE_CHANGED.0);

    /// Returns whether the two sets have any class in common.
    pub fn contains(self, other: Class) -> bool {
        self.0 & other.0 != 0
    }
}
