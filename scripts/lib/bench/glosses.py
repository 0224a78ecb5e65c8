"""Provides WordNet's glosses and their embeddings, as realistic documents for search benchmarks.

The glosses come from Debian's `wordnet-base`, and the model from Hugging Face. Both are cached in target/glosses.
"""

import os
import random
import subprocess
import sys
from pathlib import Path

from lib.node import ROOT, target_dir

MODEL = "Xenova/all-MiniLM-L6-v2"
DIMENSIONS = 384
TOTAL = 117_659
NUMPY = "numpy==2.4.6"
PACKAGES = (NUMPY, "onnxruntime==1.32.0", "tokenizers==1.0.1", "huggingface-hub==2.9.0")
BATCH = 16
FOLDER = target_dir().resolve() / "glosses"


def shell(*command: str | Path) -> None:
    """Calls a function of scripts/lib/shell.sh."""
    subprocess.run(["bash", "-c", 'source "$0" && "$@"', ROOT / "scripts/lib/shell.sh", *command], check=True)


def entries(count: int) -> list[str]:
    """Returns the first lines of WordNet's data files, in a fixed random order."""
    if not (FOLDER / "wordnet").exists():
        shell("apt_unpack", FOLDER / "wordnet", "wordnet-base")
    files = sorted((FOLDER / "wordnet/usr/share/wordnet").glob("data.*"))
    lines = [line for file in files for line in file.read_text().splitlines() if " | " in line]
    random.Random(1).shuffle(lines)
    return lines[:count]


def glosses(count: int) -> list[str]:
    return [line.partition(" | ")[2].strip() for line in entries(count)]


def headwords(count: int) -> list[str]:
    """Returns a word or phrase that each of `glosses(count)` explains."""
    return [line.split()[4].partition("(")[0].replace("_", " ") for line in entries(count)]


def embeddings(count: int) -> list[bytes]:
    """Returns a FLOAT32 unit vector for each of `glosses(count)`. Computing 360 takes about a second."""
    return cached("glosses", count, FOLDER / "embeddings")


def headword_embeddings(count: int) -> list[bytes]:
    return cached("headwords", count, FOLDER / "headword-embeddings")


def cached(kind: str, count: int, path: Path) -> list[bytes]:
    size = DIMENSIONS * 4
    if not path.exists() or path.stat().st_size < count * size:
        shell("pip_install", FOLDER / "python", *PACKAGES)
        print(f"embedding {count} {kind}, once", file=sys.stderr)
        environment = os.environ | {"PYTHONPATH": f"{FOLDER / 'python'}:{ROOT / 'scripts'}", "TOKENIZERS_PARALLELISM": "false"}
        command = [sys.executable, "-m", "lib.bench.glosses", kind, str(count), str(path)]
        subprocess.run(["nice", "-n", "19", *command], env=environment, check=True)
    data = path.read_bytes()
    return [data[start : start + size] for start in range(0, count * size, size)]


def embed(texts: list[str]) -> bytes:
    """Runs the model on one thread. Needs PACKAGES."""
    numpy, onnxruntime, tokenizers, hub = map(__import__, ("numpy", "onnxruntime", "tokenizers", "huggingface_hub"))
    options = onnxruntime.SessionOptions()
    options.intra_op_num_threads = options.inter_op_num_threads = 1
    model = onnxruntime.InferenceSession(hub.hf_hub_download(MODEL, "onnx/model.onnx"), options)
    tokenizer = tokenizers.Tokenizer.from_file(hub.hf_hub_download(MODEL, "tokenizer.json")).compile()
    vectors = numpy.zeros((len(texts), DIMENSIONS), "<f4")
    # Texts of similar length need little padding.
    order = sorted(range(len(texts)), key=lambda number: sum(tokenizer.encode(texts[number]).attention_mask))
    for start in range(0, len(order), BATCH):
        numbers = order[start : start + BATCH]
        encoded = tokenizer.encode_batch([texts[number] for number in numbers], padding=tokenizers.Padding())
        ids = numpy.array([text.ids for text in encoded], "int64")
        mask = numpy.array([text.attention_mask for text in encoded], "int64")
        tokens = model.run(None, {"input_ids": ids, "attention_mask": mask, "token_type_ids": ids * 0})[0]
        sums = (tokens * mask[:, :, None]).sum(axis=1)
        vectors[numbers] = sums / numpy.linalg.norm(sums, axis=1, keepdims=True)
    return bytes(vectors.tobytes())


if __name__ == "__main__":
    read = {"glosses": glosses, "headwords": headwords}[sys.argv[1]]
    Path(sys.argv[3]).write_bytes(embed(read(int(sys.argv[2]))))
