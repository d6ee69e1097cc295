"""Service calls (`ask_any`): finds the peers that handle a topic, and balances requests between them.

`ServiceClient` runs the attempts of one `ask_any`. `ServiceBalancer` queues the calls and looks up the handlers, each
topic's `CallBacklog` orders them, and its `WorkerTable` chooses the worker. At the worker, `ConcurrencyLimits` admits
requests in the reactor thread, before they reach a thread or an event loop. Its `SlotQueue` hands back the service
calls that wait too long. A `ServiceStream` (`ask_any_stream`) uses the same attempts to open a stream, and keeps the
`WorkerLease` until that ends.
"""
