"""Programs that run the conversation inside a framework or an event loop, each in the way that its users would.

`python -m tests.live.hosts.programs NAME` runs one. To add a host, write a function, list its package in `nightly.txt`,
and name it in `docs/reference/processes.md`.
"""

import asyncio
import contextlib
import os
import signal
import sys
import threading
import urllib.request
from collections.abc import Callable
from pathlib import Path

import attrs

from tests.live.hosts.conversation import AsyncConversation, BlockingConversation
from tests.live.processes import TIMEOUT, free_port, is_listening, wait_until


@attrs.frozen
class HostProgram:
    """A host, and what it needs.

    Attributes:
        noise: A pattern for the lines that the host itself writes to standard error.
    """

    run: Callable[[], object]
    modules: tuple[str, ...]
    noise: str


HOSTS: dict[str, HostProgram] = {}


def host(*modules, noise=""):
    """Add a function to `HOSTS`, under its name without `in_`."""

    def add(function):
        HOSTS[function.__name__.removeprefix("in_")] = HostProgram(function, modules, noise)
        return function

    return add


def visit_then_signal(port, number=signal.SIGINT):
    """Request the page of our own server once, and then end the server as an operator would."""

    def visit():
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            wait_until(lambda: is_listening(port), "the server's port")
            opener.open(f"http://127.0.0.1:{port}/", timeout=TIMEOUT).read()
        finally:
            os.kill(os.getpid(), number)

    threading.Thread(target=visit, daemon=True).start()


@host()
def in_asyncio_debug():
    async def main():
        asyncio.get_running_loop().slow_callback_duration = 60
        await AsyncConversation().run()

    asyncio.run(main(), debug=True)


@host()
def in_plain_script():
    """The peers and subscriptions are still referenced when the interpreter exits."""
    global kept
    conversation = BlockingConversation().start()
    kept = conversation, conversation.alice.subscribe("replies")
    conversation.talk()
    conversation.stop()


async def run_eagerly():
    asyncio.get_running_loop().set_task_factory(asyncio.eager_task_factory)
    await AsyncConversation().run()


@host()
def in_asyncio_eager():
    asyncio.run(run_eagerly())


@host("uvloop")
def in_uvloop():
    import uvloop

    uvloop.run(AsyncConversation().run())


@host("uvloop")
def in_uvloop_eager():
    import uvloop

    uvloop.run(run_eagerly())


@host("textual")
def in_textual_run_test():
    from textual.app import App

    conversation = AsyncConversation()

    class Chat(App):
        async def on_mount(self):
            await conversation.start()

        async def key_t(self):
            self.run_worker(conversation.talk())

        async def on_unmount(self):
            await conversation.stop()

    async def main():
        async with Chat().run_test() as pilot:
            await pilot.press("t")
            await pilot.app.workers.wait_for_complete()

    asyncio.run(main())


@host("textual")
def in_textual_run():
    """Unlike `run_test`, `run` starts tasks eagerly."""
    from textual.app import App

    conversation = AsyncConversation()

    class Chat(App):
        async def on_mount(self):
            await conversation.start()
            self.run_worker(self.converse())

        async def converse(self):
            await conversation.talk()
            self.exit()

        async def on_unmount(self):
            await conversation.stop()

    Chat().run(headless=True)


@host("qasync", "PySide6")
def in_qasync():
    from PySide6.QtCore import QCoreApplication
    from qasync import QEventLoop

    app = QCoreApplication([])
    asyncio.run(AsyncConversation().run(), loop_factory=lambda: QEventLoop(app))


@host("PySide6")
def in_qtasyncio():
    from PySide6 import QtAsyncio
    from PySide6.QtCore import QCoreApplication

    app = QCoreApplication([])  # noqa: F841  # Qt needs the reference
    QtAsyncio.run(AsyncConversation().run(), keep_running=False)


@host("tkinter")
def in_tkinter():
    import tkinter

    root, worker = tkinter.Tcl(), threading.Thread(target=BlockingConversation().run)
    worker.start()
    while worker.is_alive():
        root.after(20, lambda: None)
        root.dooneevent()


@host("aiohttp")
def in_aiohttp():
    from aiohttp import web

    conversation, app, port = AsyncConversation(), web.Application(), free_port()

    async def peers(app):
        await conversation.start()
        yield
        await conversation.stop()

    async def page(request):
        await conversation.talk()
        return web.Response()

    app.cleanup_ctx.append(peers)
    app.router.add_get("/", page)
    visit_then_signal(port, signal.SIGTERM)
    web.run_app(app, host="127.0.0.1", port=port)


@host("tornado")
def in_tornado():
    import tornado

    conversation, port = AsyncConversation(), free_port()

    class Page(tornado.web.RequestHandler):
        async def get(self):
            await conversation.talk()

    async def main():
        await conversation.start()
        tornado.web.Application([("/", Page)]).listen(port, "127.0.0.1")
        visit_then_signal(port)
        try:
            await asyncio.Event().wait()
        finally:
            await conversation.stop()

    with contextlib.suppress(KeyboardInterrupt):
        asyncio.run(main())


def sanic_app():
    from sanic import Sanic, text

    conversation, app = AsyncConversation(), Sanic("shop")

    @app.before_server_start
    async def start(app):
        await conversation.start()

    @app.get("/")
    async def page(request):
        await conversation.talk()
        return text("")

    @app.after_server_stop
    async def stop(app):
        await conversation.stop()

    return app


@host("sanic", noise=r"/sanic/\S+: (Syntax|Deprecation)Warning: .*\n  ")
def in_sanic():
    from sanic import Sanic
    from sanic.worker.loader import AppLoader

    loader, port = AppLoader(factory=sanic_app), free_port()
    app = loader.load()
    app.prepare("127.0.0.1", port, motd=False)
    visit_then_signal(port, signal.SIGTERM)
    Sanic.serve(primary=app, app_loader=loader)


@host("quart", "hypercorn", noise=r"Running on http")
def in_quart():
    import hypercorn.asyncio
    from quart import Quart

    conversation, app, port = AsyncConversation(), Quart("shop"), free_port()
    app.before_serving(conversation.start)
    app.after_serving(conversation.stop)

    @app.get("/")
    async def page():
        await conversation.talk()
        return ""

    visit_then_signal(port, signal.SIGTERM)
    asyncio.run(hypercorn.asyncio.serve(app, hypercorn.Config.from_mapping(bind=f"127.0.0.1:{port}")))


@host("nicegui")
def in_nicegui():
    from nicegui import app, ui

    conversation, port, started = AsyncConversation(), free_port(), asyncio.Event()

    async def start():
        await conversation.start()
        started.set()

    app.on_startup(start)
    app.on_shutdown(conversation.stop)

    @ui.page("/", response_timeout=TIMEOUT)
    async def page():
        await started.wait()
        await conversation.talk()

    visit_then_signal(port)
    with contextlib.suppress(KeyboardInterrupt):
        ui.run(host="127.0.0.1", port=port, reload=False, show=False)


@host("streamlit", noise=r"missing ScriptRunContext")
def in_streamlit():
    from streamlit.testing.v1 import AppTest

    def script():
        import streamlit as st

        from tests.live.hosts.conversation import BlockingConversation

        @st.cache_resource
        def peers():
            return BlockingConversation().start()

        conversation = peers()
        if st.button("talk"):
            conversation.talk()
        if st.button("stop"):
            conversation.stop()

    page = AppTest.from_function(script, default_timeout=TIMEOUT).run()
    for button in 0, 1:
        assert not page.exception, page.exception
        page.button[button].click().run()


def run_pytest(plugin, source):
    import pytest

    imports = "import pytest\nfrom tests.live.hosts.conversation import AsyncConversation\n"
    Path("test_conversation.py").write_text(imports + source, encoding="utf-8")
    options = "asyncio_default_fixture_loop_scope = function" if "asyncio" in plugin else ""
    Path("pytest.ini").write_text(f"[pytest]\n{options}", encoding="utf-8")
    os.environ["PYTEST_DISABLE_PLUGIN_AUTOLOAD"] = "1"
    sys.exit(pytest.main(["-qsx", "--tb=short", "-Werror", "-p", plugin, "test_conversation.py"]))


FIXTURE = """
async def conversation():
    conversation = AsyncConversation()
    await conversation.start()
    yield conversation
    await conversation.stop()
"""
TEST = """
async def test_peers_of_an_async_fixture_complete_the_conversation(conversation):
    await conversation.talk()
"""


@host("pytest", "pytest_asyncio")
def in_pytest_asyncio():
    source = f"import pytest_asyncio\n@pytest_asyncio.fixture{FIXTURE}@pytest.mark.asyncio{TEST}"
    run_pytest("pytest_asyncio.plugin", source)


@host("pytest", "pytest_asyncio")
def in_pytest_asyncio_shared_fixture():
    """The test must run in the loop of its fixture."""
    fixture = "@pytest_asyncio.fixture(scope='session', loop_scope='session')"
    mark = "@pytest.mark.asyncio(loop_scope='session')"
    run_pytest("pytest_asyncio.plugin", f"import pytest_asyncio\n{fixture}{FIXTURE}{mark}{TEST}")


@host("pytest", "anyio")
def in_pytest_anyio():
    backend = "@pytest.fixture\ndef anyio_backend(): return 'asyncio'\n"
    run_pytest("anyio.pytest_plugin", f"{backend}@pytest.fixture{FIXTURE}@pytest.mark.anyio{TEST}")


@host("trio")
def in_trio():
    import trio

    conversation = BlockingConversation()

    async def main():
        for part in conversation.start, conversation.talk, conversation.stop:
            await trio.to_thread.run_sync(part)

    trio.run(main)


@host("scrapy")
def in_scrapy():
    """Scrapy installs Twisted's global reactor, after the library has been imported."""
    conversation = AsyncConversation()
    import scrapy.crawler

    class Spider(scrapy.Spider):
        name = "spider"

        async def start(self):
            await conversation.run()
            yield {}

    settings = {"LOG_LEVEL": "WARNING", "TELNETCONSOLE_ENABLED": False, "EXTENSIONS_BASE": {}}
    process = scrapy.crawler.CrawlerProcess(settings)
    process.crawl(Spider)
    process.start()


@host("gevent")
def in_gevent():
    patch = "from gevent import monkey; monkey.patch_all()"  # before any other import
    program = f"{patch}; from tests.live.hosts.conversation import BlockingConversation; BlockingConversation().run()"
    os.execv(sys.executable, [sys.executable, "-c", program])


@host("huey")
def in_huey():
    from huey import SqliteHuey

    conversation, huey = BlockingConversation(), SqliteHuey(filename="huey.db")
    main_process = os.getpid()
    huey.on_startup()(conversation.start)
    huey.on_shutdown()(conversation.stop)

    @huey.task(name="job")
    def job():
        try:
            conversation.talk()
        finally:
            os.kill(main_process, signal.SIGINT)

    job()
    huey.create_consumer(workers=1, worker_type="process").run()


@host("celery", noise=r"superuser|absolutely not|different user|User information|warnings.warn|_warn_or|No hostname")
def in_celery():
    from celery import Celery, signals

    conversation, app = BlockingConversation(), Celery(broker="filesystem://")
    main_process = os.getpid()
    app.conf.broker_transport_options = {"data_folder_in": ".", "data_folder_out": "."}
    app.conf.worker_proc_alive_timeout = TIMEOUT
    signals.worker_process_init.connect(lambda **_: conversation.start(), weak=False)
    signals.worker_process_shutdown.connect(lambda **_: conversation.stop(), weak=False)

    @app.task(name="job")
    def job():
        try:
            conversation.talk()
        finally:
            os.kill(main_process, signal.SIGTERM)

    job.delay()
    app.worker_main(["worker", "--concurrency=1", "--without-mingle", "--without-gossip", "--without-heartbeat"])


if __name__ == "__main__":
    HOSTS[sys.argv[1]].run()
