"""The soak test: real peers use every feature while faults are injected, and a checker reads their histories.

All peers except the archive broadcast, read their logs, edit one dictionary, send requests, read streamed replies, use
tunnels, and wait for each other. All of these except `bob` also follow the folder. The peers also broadcast and read in
their groups.

`checker` lists the requirements, and docs/development/soak-test.md the commands, the hosts and the faults.
"""
