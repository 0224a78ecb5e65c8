#!/usr/bin/env python3
"""Compares the recall and CPU time of an HNSW field on one data core with faiss's HNSW graph.

  scripts/lib/bench/vectors.py [--only glosses]   $CORESLOT selects the binary (default: target/release/coreslot)

The data sets are the embeddings of all WordNet glosses, searched by headwords, and Fashion-MNIST's training images, searched by
its test images. Recall is the share of the ten nearest vectors that a query finds. coreslot has default parameters, and its CPU
time includes the network. faiss runs inside this process, with Redis's default M and EF_CONSTRUCTION. Its efSearch rises until
it reaches the same recall, or until its exact scan is faster. The first run computes the embeddings for about six minutes.
"""

import argparse
import gzip
import sys
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

# This folder's profile.py must not hide Python's.
sys.path.pop(0)
sys.path.insert(0, str(Path(__file__).resolve().parents[2]))
from lib import peers
from lib.bench import glosses
from lib.bench.contest import OWN, SERVER_CPUS
from lib.bench.record import RESULTS, origin, save
from lib.bench.tables import Result
from lib.cluster import fields
from lib.node import Connection, Node, binary, bulks, end_on_sigterm, require

NEIGHBORS = 10
QUERIES = 400
DEPTH = 50
# The shares of the documents that pass a filter, in thousandths.
SHARES = (1000, 500, 100, 10, 1)
GOOD_RECALL = 0.98

Array = Any
Answers = Sequence[Sequence[int]]
numpy = require("numpy", glosses.NUMPY)


class Workload:
    """Documents, queries, and the exact distance between each pair."""

    def __init__(self, vectors: Array, queries: Array, metric: str) -> None:
        """With COSINE, all vectors have length 1, so that L2 gives the same order."""
        self.vectors, self.queries, self.metric = vectors, queries, metric
        # A document passes the filters whose share is above its rank.
        self.ranks = numpy.random.default_rng(1).permutation(len(vectors)) % 1000
        wide = vectors.astype("f8")
        # The query's own squared length does not affect the order.
        self.distances = (wide * wide).sum(axis=1) - (2 * queries.astype("f8")) @ wide.T

    def shift_vectors(self) -> None:
        """Gives each document the vector of another."""
        half = len(self.vectors) // 2
        self.vectors, self.distances = numpy.roll(self.vectors, half, axis=0), numpy.roll(self.distances, half, axis=1)

    def recall(self, share: int, answers: Answers) -> float:
        """A document that ties with the last neighbor counts, within the rounding of 32 bits."""
        passes, found = self.ranks < share, 0
        for distances, answer in zip(self.distances, answers, strict=True):
            last = numpy.partition(distances[passes], NEIGHBORS - 1)[NEIGHBORS - 1]
            found += sum(bool(passes[doc] and distances[doc] <= last + 1e-6) for doc in {*answer} - {-1})
        return found / NEIGHBORS / len(answers)


def load_glosses() -> Workload:
    parts = glosses.embeddings(glosses.TOTAL), glosses.headword_embeddings(QUERIES)
    vectors, queries = (numpy.frombuffer(b"".join(part), "<f4").reshape(-1, glosses.DIMENSIONS) for part in parts)
    return Workload(vectors, queries, "COSINE")


def load_images() -> Workload:
    folder = glosses.FOLDER / "fashion"
    if not folder.exists():
        glosses.shell("apt_unpack", folder, "dataset-fashion-mnist")

    def read(name: str) -> Array:
        data = gzip.decompress((folder / f"usr/share/datasets/fashion-mnist/{name}-images-idx3-ubyte.gz").read_bytes())
        return numpy.frombuffer(data, "u1", offset=16).reshape(-1, 28 * 28).astype("<f4")

    return Workload(read("train"), read("t10k")[:QUERIES], "L2")


DATA_SETS = {"glosses": load_glosses, "Fashion-MNIST": load_images}


def await_index(node: Node, documents: int) -> None:
    """A query waits until the index has caught up."""
    (count,) = node.call("FT.SEARCH", "index", "*", "LIMIT", 0, 0, timeout=600)
    if count != documents:
        raise RuntimeError(f"the index has {count} documents instead of {documents}")


def send(node: Node, commands: Iterable[Sequence[object]], documents: int) -> tuple[float, list[Any]]:
    """Returns the server's CPU microseconds per command, including deferred work, and the replies."""
    encoded = [b"*%d\r\n" % len(it) + bulks(arg if type(arg) is bytes else str(arg).encode() for arg in it) for it in commands]
    replies, before = [], node.cpu_seconds()
    with closing(Connection(node.port, timeout=600)) as connection:
        for start in range(0, len(encoded), DEPTH):
            batch = encoded[start : start + DEPTH]
            replies += connection.exchange(b"".join(batch), len(batch))
    for reply in replies:
        if isinstance(reply, RuntimeError):
            raise reply
    await_index(node, documents)
    return (node.cpu_seconds() - before) / len(encoded) * 1e6, replies


def query_node(node: Node, workload: Workload, share: int) -> Result:
    query = ("*" if share == 1000 else f"(@shares:{{s{share}}})") + f"=>[KNN {NEIGHBORS} @vector $v]"
    command = ("FT.SEARCH", "index", query, "NOCONTENT", "DIALECT", 2, "PARAMS", 2, "v")
    cpu, replies = send(node, ((*command, vector.tobytes()) for vector in workload.queries), len(workload.vectors))
    recall = workload.recall(share, [[int(key) for key in reply[1:]] for reply in replies])
    print(f"{OWN}: {share / 10:g}% of the documents, recall {recall:.4f}, {cpu:.0f} µs")
    return {"recall": recall, "us": cpu, "ns per vector": cpu * 1000 / int((workload.ranks < share).sum())}


def measure_node(workload: Workload) -> Result:
    count, dimensions = workload.vectors.shape
    schema = f"shares TAG vector VECTOR HNSW 6 TYPE FLOAT32 DIM {dimensions} DISTANCE_METRIC {workload.metric}"
    create = ("FT.CREATE", "index", "SCHEMA", *schema.split())
    tags = [",".join(f"s{share}" for share in SHARES[1:] if rank < share) for rank in workload.ranks.tolist()]
    with peers.start(peers.locate(binary()), "vectors", {}, cpus=SERVER_CPUS) as node:

        def write() -> float:
            pairs = enumerate(workload.vectors)
            return send(node, (("HSET", doc, "shares", tags[doc], "vector", it.tobytes()) for doc, it in pairs), count)[0]

        def used_memory() -> int:
            return int(fields(node.call("INFO", "memory"))["used_memory"])

        node.call(*create)
        result: Result = {"insert us": write()}
        result["queries"] = {share: query_node(node, workload, share) for share in SHARES}
        workload.shift_vectors()
        result["replace us"] = write()
        result["queries after replacing"] = {share: query_node(node, workload, share) for share in SHARES}
        # A second index of the same documents shows the cost of a build, as after a restart, and of the index alone.
        memory, cpu = used_memory(), node.cpu_seconds()
        node.call("FT.CREATE", "second", *create[2:])
        node.call("FT.SEARCH", "second", "*", "LIMIT", 0, 0, timeout=600)
        result |= {"build us": (node.cpu_seconds() - cpu) / count * 1e6, "bytes": (used_memory() - memory) / count}
        node.call("FT.DROPINDEX", "second")
        result["delete us"] = send(node, (("DEL", doc) for doc in range(count)), 0)[0]
    return result


def query_faiss(search: Callable[[Array], tuple[Array, Array]], workload: Workload, share: int) -> Result:
    before = time.thread_time()
    answers = [search(query[None])[1][0].tolist() for query in workload.queries]
    return {"us": (time.thread_time() - before) / len(answers) * 1e6, "recall": workload.recall(share, answers)}


def measure_faiss(workload: Workload, own: Result) -> Result:
    faiss = require("faiss", "faiss-cpu==1.15.1")
    faiss.omp_set_num_threads(1)
    count, dimensions = workload.vectors.shape
    graph = faiss.IndexHNSWFlat(dimensions, 16)
    graph.hnsw.efConstruction = 200
    print("faiss: building the graph")
    before = time.thread_time()
    graph.add(workload.vectors)
    result: Result = {"insert us": (time.thread_time() - before) / count * 1e6, "queries": {}}
    result |= {"version": faiss.__version__, "bytes": len(faiss.serialize_index(graph)) / count - 4 * dimensions}
    for share in SHARES:
        bitmap = numpy.packbits(workload.ranks < share, bitorder="little")
        selection = {} if share == 1000 else {"sel": faiss.IDSelectorBitmap(bitmap)}
        scan = partial(graph.storage.search, k=NEIGHBORS, params=faiss.SearchParameters(**selection))
        exact: Result = query_faiss(scan, workload, share) | {"efSearch": None}
        runs, effort, wanted = [exact], NEIGHBORS, own["queries"][share]["recall"]
        while effort == NEIGHBORS or (runs[-1]["recall"] < max(wanted, GOOD_RECALL) and runs[-1]["us"] < exact["us"]):
            search = partial(graph.search, k=NEIGHBORS, params=faiss.SearchParametersHNSW(efSearch=effort, **selection))
            runs.append(query_faiss(search, workload, share) | {"efSearch": effort})
            effort = round(effort * 1.4)
        best = {
            name: min((run for run in runs if run is exact or run["recall"] >= recall), key=lambda run: run["us"])
            for name, recall in (("equal", wanted), ("good", GOOD_RECALL))
        }
        result["queries"][share] = best
        print(f"faiss: {share / 10:g}% of the documents, recall {best['equal']['recall']:.4f}, {best['equal']['us']:.0f} µs")
    return result


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--only", choices=DATA_SETS, help="measure only this data set")
    parser.add_argument("--out", type=Path, default=RESULTS, help="folder for the result (benches/results)")
    args = parser.parse_args()
    end_on_sigterm()
    began, results = origin(), {}
    for name in [args.only] if args.only else DATA_SETS:
        # Each gets a workload of its own, because the node's is changed.
        own = measure_node(DATA_SETS[name]())
        workload = DATA_SETS[name]()
        results[name] = {"shape": workload.vectors.shape, OWN: own, "faiss": measure_faiss(workload, own)}
    print(save({**began, "queries": QUERIES, "good recall": GOOD_RECALL, "results": results}, args.out, "vectors"))


if __name__ == "__main__":
    main()
