//! Finds the commit that is being built.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The binary's inputs. Only changes to these mark the build as dirty.
const SOURCES: &[&str] = &["src", "Cargo.toml", "Cargo.lock", "scripts/build.rs"];

/// Runs git in `directory`. Returns its output if it succeeds.
pub fn git(directory: &Path, args: &[&str]) -> Option<String> {
    let mut command = Command::new("git");
    // Clear these variables, because inside a git hook they can point to another repository.
    for name in ["GIT_DIR", "GIT_COMMON_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"] {
        command.env_remove(name);
    }
    let output = command.current_dir(directory).arg("--no-optional-locks").args(args).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim_end().to_owned())
}

/// Returns the first eight digits of a commit hash, or `None` if `hash` is too short or not hexadecimal.
pub fn abbreviate(hash: &str) -> Option<String> {
    hash.get(..8).filter(|_| hash.bytes().all(|byte| byte.is_ascii_hexdigit())).map(str::to_ascii_lowercase)
}

/// Returns the commit of the checkout at `root`, and the paths that Cargo must watch for changes. Returns `None` if `root` is
/// only a subdirectory of a repository.
pub fn find(root: &Path) -> Option<(String, Vec<PathBuf>)> {
    git(root, &["rev-parse", "--show-prefix"]).filter(String::is_empty)?;
    git(root, &["cat-file", "-e", "HEAD:Cargo.toml"])?;
    let commit = abbreviate(&git(root, &["rev-parse", "HEAD"])?)?;
    let changes = git(root, &[&["status", "--porcelain", "--untracked-files=no", "--"], SOURCES].concat())?;

    let git_path = |name: &str| git(root, &["rev-parse", "--git-path", name]).map(|path| root.join(path));
    let mut inputs = Vec::from_iter(SOURCES.iter().map(|source| root.join(source)));
    inputs.extend(["HEAD", "reftable"].into_iter().filter_map(git_path));
    if let Some(branch) = git(root, &["symbolic-ref", "HEAD"]).and_then(|name| git_path(&name)) {
        // A branch in `packed-refs` has no file until its next commit, so watch the nearest path that exists.
        inputs.extend(branch.ancestors().find(|path| path.exists()).map(Path::to_owned));
    }
    // Drop missing paths. Cargo treats them as always changed, and would rerun the build script on every build.
    inputs.retain(|path| path.exists());
    Some((if changes.is_empty() { commit } else { commit + "-dirty" }, inputs))
}
