"""The topics of the components that are loaded on first use. A node must recognise them before it imports those."""

FILE = "p2p-file"
"""The topic of file requests."""
FOLDER_TOPIC = "p2p-folder"
"""The topic of look-ups of a folder's name."""
