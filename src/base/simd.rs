//! Runs a loop with the widest vector instructions of this CPU. The binary itself needs only baseline x86-64.
//!
//! A *kernel* is a closure with plain Rust code, which the compiler vectorizes once per instruction set. It and all that it calls
//! must be `#[inline(always)]`, or they keep the baseline instructions. Other architectures have one variant.

use multiversion::multiversion;

/// The widest instructions that a kernel may use. It uses narrower ones if the CPU lacks them.
#[derive(Clone, Copy, Debug)]
pub enum Width {
    Baseline,
    Sse4,
    Avx2,
    Avx512,
}

impl Width {
    /// Every variant, for tests that compare them.
    pub const ALL: [Width; 4] = [Width::Baseline, Width::Sse4, Width::Avx2, Width::Avx512];
    pub const BEST: Width = Width::Avx512;

    /// Runs a kernel.
    #[inline(always)]
    pub fn run<R>(self, kernel: impl FnOnce() -> R) -> R {
        match self {
            Width::Baseline => kernel(),
            Width::Sse4 => up_to_sse4(kernel),
            Width::Avx2 => up_to_avx2(kernel),
            Width::Avx512 => up_to_avx512(kernel),
        }
    }
}

#[multiversion(targets("x86_64+sse4.2+popcnt"))]
fn up_to_sse4<R, K: FnOnce() -> R>(kernel: K) -> R {
    kernel()
}

#[multiversion(targets("x86_64+avx2+bmi2+popcnt", "x86_64+sse4.2+popcnt"))]
fn up_to_avx2<R, K: FnOnce() -> R>(kernel: K) -> R {
    kernel()
}

/// The extensions exclude the CPUs before Ice Lake, which lower their clock rate for AVX-512.
#[multiversion(targets(
    "x86_64+avx512f+avx512bw+avx512vl+avx512vbmi+avx512vpopcntdq+bmi2+popcnt",
    "x86_64+avx2+bmi2+popcnt",
    "x86_64+sse4.2+popcnt",
))]
fn up_to_avx512<R, K: FnOnce() -> R>(kernel: K) -> R {
    kernel()
}
