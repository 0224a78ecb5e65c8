//! The settings of `cjson`, which outlive the script that changes them (`ambient.rs`).

/// The options that scripts can set.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Options {
    pub encode_depth: usize,
    pub decode_depth: usize,
    pub precision: usize,
    /// The arguments of `encode_sparse_array`: `(convert, ratio, safe)`. An array is excessively sparse if its highest index
    /// exceeds `max(safe, ratio * elements)`, unless `ratio` is 0. It is then encoded as an object if `convert` is set, and
    /// rejected otherwise.
    pub sparse: (bool, f64, f64),
    pub invalid_numbers: bool,
    /// Whether decoded arrays get a metatable with the field `__is_cjson_array`.
    pub marks_arrays: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            encode_depth: 1000,
            decode_depth: 1000,
            precision: 14,
            sparse: (false, 2.0, 10.0),
            invalid_numbers: false,
            marks_arrays: false,
        }
    }
}

impl Options {
    /// Takes over the options that a script has changed, and keeps what concurrent scripts did to the others.
    pub(crate) fn merge(&mut self, before: Options, after: Options) {
        fn pick<T: PartialEq>(current: T, before: T, after: T) -> T {
            if before == after { current } else { after }
        }
        *self = Options {
            encode_depth: pick(self.encode_depth, before.encode_depth, after.encode_depth),
            decode_depth: pick(self.decode_depth, before.decode_depth, after.decode_depth),
            precision: pick(self.precision, before.precision, after.precision),
            sparse: pick(self.sparse, before.sparse, after.sparse),
            invalid_numbers: pick(self.invalid_numbers, before.invalid_numbers, after.invalid_numbers),
            marks_arrays: pick(self.marks_arrays, before.marks_arrays, after.marks_arrays),
        };
    }
}
