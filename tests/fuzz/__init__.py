"""Random and coverage-guided fuzzing of the code that parses untrusted input."""
