//! Kernel versions whose multishot receive is unreliable.
//!
//! Before Linux commit 76b367a2d831 (6.6.17, not in 6.1), one busy socket can starve the others. Before a68ed2df7213 (7.0,
//! 6.18.20, 6.12.86, 6.6.140), an EOF that directly follows data can be missed. Single-shot receives have neither bug.
//! Source of the versions: ringline-rs/ringline, `docs/recv-kernel-errata.md`.

/// Returns whether the running kernel is known to have both fixes.
pub fn has_reliable_multishot() -> bool {
    std::fs::read_to_string("/proc/sys/kernel/osrelease").is_ok_and(|release| has_fixes(&release))
}

fn has_fixes(release: &str) -> bool {
    let numbers: Vec<u32> = release.split(|c: char| !c.is_ascii_digit()).map_while(|part| part.parse().ok()).collect();
    matches!(
        numbers[..],
        [7..=u32::MAX, ..] | [6, 18, 20..=u32::MAX, ..] | [6, 12, 86..=u32::MAX, ..] | [6, 6, 140..=u32::MAX, ..]
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_kernels_with_both_fixes_use_multishot() {
        for release in ["7.0.0\n", "6.12.107+deb13-amd64", "6.18.20", "6.6.140-1"] {
            assert!(has_fixes(release), "{release}");
        }
        for release in ["6.1.187", "6.12.85", "6.8.0-136-generic", "6.12.0-124.el10", ""] {
            assert!(!has_fixes(release), "{release}");
        }
    }
}
