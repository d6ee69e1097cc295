"""The former path of `twisted_p2p.nodes.timedwaits`."""

from twisted_p2p.nodes.timedwaits import T, WakeupEvent, pause, run_in_steps

__all__ = ["T", "WakeupEvent", "pause", "run_in_steps"]
