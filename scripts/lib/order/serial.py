"""Checks that one serial order explains a node's log and the replies of its readers.

Each constraint is an edge from an operation to one that must follow it, so an order exists unless there is a cycle. The log
contributes only the order of each key's writes. A replica may lag, so real time does not relate its readers to the writers.
"""

from collections import defaultdict, deque
from collections.abc import Hashable, Iterator
from itertools import pairwise

from lib.order.history import Effect, Operation, Outcome
from lib.order.log import Log

# A vertex is an operation, an effect without an author, or a moment. An edge is labelled with a key or one of these reasons.
Graph = dict[Hashable, dict[Hashable, str]]
Cycle = list[tuple[Hashable, str]]
CLIENT = "the client's order"
TIME = "real time"
SEARCHES_PER_COMPONENT = 30


def check(log: Log) -> None:
    graph: Graph = defaultdict(dict)
    operations = [
        operation
        for operation in log.operations
        if (operation.node == log.node and operation.outcome is Outcome.DONE) or any(w in log.unit for w in operation.writes)
    ]
    # A later label replaces an earlier one, so a cycle is attributed to the most basic rule that it breaks.
    _add_clients(graph, operations)
    _add_keys(graph, operations, log)
    for component in _components(graph):
        members = set(component)
        starts = [vertex for vertex in component if isinstance(vertex, Operation)]
        starts = starts[:: len(starts) // SEARCHES_PER_COMPONENT + 1]
        cycle = min((_short_cycle(graph, members, start) for start in starts or component[:1]), key=len)
        reasons = {reason for _, reason in cycle}
        kind = "real-time" if TIME in reasons else "client-order" if CLIENT in reasons else "atomicity"
        log.report(kind, *(f"{vertex}  [before the next, by {reason}]" for vertex, reason in cycle), "(the first again)")


def _add_clients(graph: Graph, operations: list[Operation]) -> None:
    latest: dict[str, Operation] = {}
    moments = set()
    for operation in operations:
        if operation.client in latest:
            graph[latest[operation.client]][operation] = CLIENT
        latest[operation.client] = operation
        graph[operation.node, operation.sent][operation] = TIME
        moments.add((operation.node, operation.sent))
        if operation.received is not None:
            graph[operation][operation.node, operation.received] = TIME
            moments.add((operation.node, operation.received))
    for earlier, later in pairwise(sorted(moments)):
        if earlier[0] == later[0]:
            graph[earlier][later] = TIME


def _add_keys(graph: Graph, operations: list[Operation], log: Log) -> None:
    def connect(earlier: Hashable, later: Hashable, key: str) -> None:
        if earlier is not later:
            graph[earlier][later] = key

    for key, effects in log.by_key.items():
        for earlier, later in pairwise(log.author.get(effect, effect) for effect in effects):
            connect(earlier, later, key)
    for operation in operations:
        for key, value in operation.reads:
            writers = [log.author.get(effect, effect) for effect in log.lifetime(key, value)]
            if writers:
                connect(writers[0], operation, key)
            else:
                log.report("read-unlogged", operation)
            if len(writers) > 1:
                connect(operation, writers[1], key)


def _components(graph: Graph) -> Iterator[list[Hashable]]:
    """Yields the strongly connected components that have a cycle (Tarjan's algorithm, without recursion)."""
    low: dict[Hashable, float] = {}
    for root in list(graph):
        if root in low:
            continue
        low[root] = 0
        stack = [root]
        path = [(root, 0, iter(graph[root]))]
        while path:
            vertex, depth, successors = path[-1]
            for successor in successors:
                if successor not in low:
                    low[successor] = len(stack)
                    path.append((successor, len(stack), iter(graph[successor])))
                    stack.append(successor)
                    break
                low[vertex] = min(low[vertex], low[successor])
            else:
                path.pop()
                if low[vertex] < depth:
                    low[path[-1][0]] = min(low[path[-1][0]], low[vertex])
                    continue
                component = stack[depth:]
                del stack[depth:]
                low.update(dict.fromkeys(component, float("inf")))
                if len(component) > 1:
                    yield component


def _short_cycle(graph: Graph, members: set[Hashable], start: Hashable) -> Cycle:
    """Returns a cycle through `start`. Consecutive edges with the same label are merged."""
    parents: dict[Hashable, Hashable] = {}
    queue = deque([start])
    while start not in parents:
        vertex = queue.popleft()
        for successor in graph[vertex]:
            if successor in members and successor not in parents:
                parents[successor] = vertex
                queue.append(successor)
    path = [start, parents[start]]
    while path[-1] != start:
        path.append(parents[path[-1]])
    steps: Cycle = [(one, graph[one][other]) for one, other in pairwise(reversed(path)) if isinstance(one, Operation | Effect)]
    return [step for index, step in enumerate(steps) if step[1] != steps[index - 1][1]] or steps
