"""Type-checks the fuzz targets. Run by `scripts/test lints`, after clippy.

Checking the fuzz package as a whole would compile jemalloc, libFuzzer and most dependencies again, because its features and
flags differ. So only the workspace is checked again, with `--cfg fuzzing`, and rustc is called directly for each target.
"""

import json
import os
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path

from lib.node import ROOT, target_dir

FUZZ = ROOT / "fuzz"


def cargo_check(*args: str, **env: str) -> list[tuple[str, str]]:
    """Returns the name and the output file of each crate, including procedural macros."""
    command = ["cargo", "check", "--message-format=json-render-diagnostics", f"--target-dir={target_dir()}", *args]
    done = subprocess.run(command, cwd=ROOT, env=os.environ | env, stdout=subprocess.PIPE)
    if done.returncode:
        sys.exit(done.returncode)
    artifacts = [message for message in map(json.loads, done.stdout.splitlines()) if "filenames" in message]
    return [(it["target"]["name"], it["filenames"][0]) for it in artifacts]


def main() -> None:
    shutil.copy(ROOT / "Cargo.lock", FUZZ)
    # CUSTOM_LIBFUZZER_PATH stops the build script from compiling libFuzzer. Nothing is linked, so any path works.
    outputs = cargo_check(f"--manifest-path={FUZZ}/Cargo.toml", "-plibfuzzer-sys", CUSTOM_LIBFUZZER_PATH="/dev/null")
    # Including an example gives the dependencies the same features as in `clippy --all-targets`, so they are not rebuilt.
    wrapper = str(Path(__file__).with_name("rustc-fuzzing"))
    outputs += cargo_check("--locked", "--lib", "--example=floor", RUSTC_WORKSPACE_WRAPPER=wrapper)
    crates = {name: file for name, file in outputs if file.endswith(".rmeta")}

    manifest = tomllib.loads((FUZZ / "Cargo.toml").read_text())
    names = [name.replace("-", "_") for name in manifest["dependencies"]]
    rustc = ["rustc", f"--edition={manifest['package']['edition']}", "--cfg=fuzzing", "--emit=metadata", "-Dwarnings"]
    rustc += [f"--out-dir={target_dir()}/fuzz-check", *(f"--extern={name}={crates[name]}" for name in names)]
    rustc += {f"-Ldependency={Path(file).parent}" for _, file in outputs}
    sys.exit(sum(subprocess.run([*rustc, FUZZ / target["path"]]).returncode != 0 for target in manifest["bin"]))


if __name__ == "__main__":
    main()
