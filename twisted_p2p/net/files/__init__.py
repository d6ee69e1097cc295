"""The connections that carry the pieces of files, with their encoding and their upload limit."""
