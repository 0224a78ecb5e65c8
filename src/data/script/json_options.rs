//! The settings of `cjson`, which outlive the script that changes them (`ambient.rs`).

use std::ops::{Index, IndexMut};

/// An option that scripts can set. A switch is [`OFF`] or [`ON`].
#[derive(Clone, Copy)]
pub(crate) enum Setting {
    EncodeDepth,
    DecodeDepth,
    Precision,
    /// Whether an excessively sparse array is encoded as an object, or rejected. Its highest index exceeds `SparseSafe`, and
    /// `SparseRatio` times its number of elements. A ratio of 0 allows any array.
    ConvertSparse,
    SparseRatio,
    SparseSafe,
    /// Whether NaN and the infinities are encoded. Can also be [`AS_NULL`].
    EncodeInvalid,
    /// Whether NaN, the infinities, hex numbers, leading zeros and a plus sign are decoded.
    DecodeInvalid,
    /// Has no effect.
    KeepBuffer,
    /// Whether decoded arrays get a metatable with the field `__is_cjson_array`.
    MarkArrays,
}

pub(crate) const OFF: i32 = 0;
pub(crate) const ON: i32 = 1;
pub(crate) const AS_NULL: i32 = 2;

/// The value of each [`Setting`].
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Options(pub [i32; Setting::MarkArrays as usize + 1]);

impl Default for Options {
    fn default() -> Options {
        let mut options = Options([OFF; _]);
        options[Setting::EncodeDepth] = 1000;
        options[Setting::DecodeDepth] = 1000;
        options[Setting::Precision] = 14;
        options[Setting::SparseRatio] = 2;
        options[Setting::SparseSafe] = 10;
        options[Setting::DecodeInvalid] = ON;
        options[Setting::KeepBuffer] = ON;
        options
    }
}

impl Index<Setting> for Options {
    type Output = i32;

    fn index(&self, setting: Setting) -> &i32 {
        &self.0[setting as usize]
    }
}

impl IndexMut<Setting> for Options {
    fn index_mut(&mut self, setting: Setting) -> &mut i32 {
        &mut self.0[setting as usize]
    }
}

impl Options {
    /// Takes over the options that a script has changed, and keeps what concurrent scripts did to the others.
    pub(crate) fn merge(&mut self, before: Options, after: Options) {
        for (index, value) in self.0.iter_mut().enumerate() {
            if before.0[index] != after.0[index] {
                *value = after.0[index];
            }
        }
    }
}
