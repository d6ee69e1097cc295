"""The signed member list: its format, the admission rules that follow from it, and the founder's changes to it."""
