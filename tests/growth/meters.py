"""Measures work and memory in ways that do not depend on the machine or its load."""

import cProfile
import gc
import sys
from collections import Counter, deque
from types import FunctionType, ModuleType

from tests.census import attributes_of, is_ours

FOREIGN_MODULES = "twisted_p2p.sim", "twisted_p2p.testing", "twisted.logger"


def count_calls(function):
    """Return the number of calls, including those of built-ins, that `function` makes in this thread."""
    gc.collect()  # finalisers of earlier garbage would count
    profile = cProfile.Profile()
    profile.runcall(function)
    return sum(entry.callcount for entry in profile.getstats())


def retained_bytes(roots, exempt=()):
    """Return the size of the objects that the roots keep alive, by the "Class.attribute" that holds them.

    Unlike `census`, this also follows closures, Deferreds and the application's objects. It leaves out modules,
    classes, the simulator, the global log, and the attributes in `exempt`.
    """
    sizes, seen, queue = Counter(), {}, deque(("", each) for each in roots)
    while queue:
        name, value = queue.popleft()
        is_foreign = isinstance(value, type | ModuleType) or str(type(value).__module__).startswith(FOREIGN_MODULES)
        if is_foreign or id(value) in seen or name in exempt:
            continue
        seen[id(value)] = value
        # A dict keeps its capacity after deletions, which its copy does not.
        sizes[name] += sys.getsizeof(dict(value.items()) if type(value) is dict else value)
        if isinstance(value, FunctionType):
            queue += [(name, value.__closure__), (name, value.__defaults__)]
        elif isinstance(value, dict):
            queue += [(name, each) for each in (*value, *value.values())]
        elif is_ours(value) and (found := attributes_of(value)):
            queue += [(f"{type(value).__name__}.{key}", each) for key, each in found]
        else:
            queue += [(name, each) for each in gc.get_referents(value)]
    return sizes
