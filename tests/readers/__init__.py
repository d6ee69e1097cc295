"""One conversation with every kind of delivery, read through every reader of the manual.

A *cell* is one reader at one listener. It must show the same messages, order, fields, marks and gaps as that listener's
log, except as its `View` says. Each log must in turn match the script of the conversation.

- A new reader of the Python APIs is one row of `table.READERS`. Those of the commands are in `commands.py`.
- A new mark is one name in `items.MARKS`, and one step in `conversation.STEPS`.

`long_memory.py` plays the conversation in virtual time, and `tests/live/api/live_readers.py` on real sockets.

A second table crosses every consumer that resumes with every way in which its run can end. `ending_program.py` has the
consumers, `endings.py` the endings and the rule, and `tests/live/api/live_endings.py` runs each cell in real processes.
"""
