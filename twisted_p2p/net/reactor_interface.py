"""The type of the reactor that a peer runs on. Code that needs only timers takes an `IReactorTime` instead."""

from twisted.internet import interfaces


class IPeerReactor(
    interfaces.IReactorCore,
    interfaces.IReactorFDSet,
    interfaces.IReactorMulticast,
    interfaces.IReactorPluggableNameResolver,
    interfaces.IReactorSocket,
    interfaces.IReactorTCP,
    interfaces.IReactorThreads,
    interfaces.IReactorTime,
    interfaces.IReactorUDP,
    interfaces.IReactorUNIX,
):
    """The interfaces of a reactor that the package uses, as one type, because Python has no intersection types.

    It is only for annotations: no reactor declares it, and the reactor of a test provides only what that test uses.
    Public signatures take `Any`, because type checkers see Twisted's global `reactor` as a module.
    """
