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
PACKAGES = ("numpy==2.4.6", "onnxruntime==1.32.0", "tokenizers==1.0.1", "huggingface-hub==2.9.0")
BATCH = 16
FOLDER = target_dir().resolve() / "glosses"


def shell(*command: str | Path) -> None:
    """Calls a function of scripts/lib/shell.sh."""
    subprocess.run(["bash", "-c", 'source "$0" && "$@"', ROOT / "scripts/lib/shell.sh", *command], check=True)


def glosses(count: int) -> list[str]:
    """Returns the first glosses of a fixed random order."""
    if not (FOLDER / "wordnet").exists():
        shell("apt_unpack", FOLDER / "wordnet", "wordnet-base")
    files = sorted((FOLDER / "wordnet/usr/share/wordnet").glob("data.*"))
    texts = [line.partition(" | ")[2].strip() for file in files for line in file.read_text().splitlines() if " | " in line]
    random.Random(1).shuffle(texts)
    return texts[:count]


def embeddings(count: int) -> list[bytes]:
    """Returns a FLOAT32 unit vector for each of `glosses(count)`. Computing 360 takes about a second."""
    path, size = FOLDER / "embeddings", DIMENSIONS * 4
    if not path.exists() or path.stat().st_size < count * size:
        shell("pip_install", FOLDER / "python", *PACKAGES)
        print(f"embedding {count} glosses, once", file=sys.stderr)
        environment = os.environ | {"PYTHONPATH": f"{FOLDER / 'python'}:{ROOT / 'scripts'}", "TOKENIZERS_PARALLELISM": "false"}
        subprocess.run(["nice", "-n", "19", sys.executable, "-m", "lib.glosses", str(count), path], env=environment, check=True)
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
    Path(sys.argv[2]).write_bytes(embed(glosses(int(sys.argv[1]))))
