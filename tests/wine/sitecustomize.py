"""Makes the package accept the Windows Python of `setup`, which is one release older than the package requires."""

import sys
from importlib.machinery import PathFinder
from importlib.util import module_from_spec

# Importing the package would run the check, so load only the module that holds the limit.
if package := PathFinder.find_spec("twisted_p2p"):
    spec = PathFinder.find_spec("twisted_p2p.supported", package.submodule_search_locations)
    supported = sys.modules[spec.name] = module_from_spec(spec)
    spec.loader.exec_module(supported)
    supported.MIN_PYTHON = sys.version_info[:2]
