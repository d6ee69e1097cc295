"""PyInstaller hook for `twisted_p2p`. PyInstaller finds modules automatically, but not data files or metadata."""

from PyInstaller.utils.hooks import collect_data_files, copy_metadata

datas = collect_data_files("twisted_p2p") + copy_metadata("twisted_p2p")
