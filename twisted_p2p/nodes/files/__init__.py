"""File transfer between peers: the implementation of `share` and `fetch`.

For a fetch, `FileManager` starts a `FileDownload`. `HolderFinder` looks up the holders, and two pull jobs fetch the
piece list and the pieces. For each holder, a `PieceRequester` requests the pieces that `PieceSelector` chooses, on a
`DownloadLink`, whose other end is an `UploadLink`. In a crowd, the holder's `UploadQueue` gives its links turns.
`DiskThreadPool` verifies and writes each piece in a thread, and the holder's `FileServer` reads through it too. The
tasks for one file run in order, so a slow disk delays only the transfers that use it.
"""
