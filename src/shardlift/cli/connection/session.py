"""The state of one CLI invocation: its API connection and the state directory's profile."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING

import typer

from shardlift.cli.connection.client import Application, Client, Server
from shardlift.cli.connection.deadline import Deadline
from shardlift.cli.connection.home_server import own_server
from shardlift.cli.display.output import say
from shardlift.config.home import as_owner, default_home, home_named
from shardlift.errors import ShardliftError, UsageError
from shardlift.text.remedy import advise

if TYPE_CHECKING:  # imported lazily at run time, because most commands only query a server
    from collections.abc import Collection

    from shardlift.cli.connection.in_process import InProcess
    from shardlift.model.job import JobKind
    from shardlift.model.requests import Credentials

HERE = (
    "no server is running, so this command runs the task itself. If the terminal closes, it continues in the "
    "background until the task ends or needs an operator"
)
_USUAL_VARIABLES = {"SHARDLIFT_HOME", "SHARDLIFT_URL", "SHARDLIFT_TOKEN", "SHARDLIFT_CLUSTER_PASSWORD"}


class Home:
    """Sends requests to the state directory's server, or handles them in-process if no server is running.

    Once it handles requests in-process, it never switches back, because it may hold a cluster lease. With `alone`, it
    handles them in-process from the start.
    """

    name = "the local server"

    def __init__(self, folder: Path, *, alone: bool = False) -> None:
        self._folder = folder
        self._alone = alone
        self._here: InProcess | None = None
        self._cluster: tuple[str, Collection[JobKind]] | None = None

    def served(self) -> bool:
        """Return whether a server is running for the state directory."""
        return own_server(self._folder) is not None

    @property
    def is_in_process(self) -> bool:
        return self._here is not None

    def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        return self._application().send(method, path, body)

    def send_slow(self, path: str, body: bytes, meanwhile: Callable[[], None]) -> tuple[int, bytes]:
        return self._application().send_slow(path, body, meanwhile)

    def _application(self) -> Application:
        server = None if self._alone or self._here is not None else own_server(self._folder)
        return server or self._in_process()

    def sleep(self, seconds: float) -> None:
        (self._here.sleep if self._here else time.sleep)(seconds)

    @contextmanager
    def working(self, cluster_id: str, kinds: Collection[JobKind] = ()) -> Iterator[None]:
        """Run the cluster's tasks and its jobs of the given kinds during the context, unless a server runs them."""
        self._cluster = (cluster_id, kinds)
        try:
            if self._here is not None:
                self._here.begin_work(cluster_id, kinds)
            yield
            if self._here is not None:
                self._here.finish_work()
        finally:
            self.stop_work()

    def stop_work(self) -> None:
        """Stop the runner immediately. A RUNNING task is left unchanged for the next process to resume."""
        self._cluster = None
        if self._here is not None:
            self._here.stop_work()

    def stop_jobs(self) -> None:
        """Run only tasks from now on, so that an upgrade path starts no further hop."""
        if self._cluster is not None:
            self._cluster = (self._cluster[0], ())
        if self._here is not None:
            self._here.stop_jobs()

    def close(self) -> None:
        if self._here is not None:
            self._here.close()

    def _in_process(self) -> InProcess:
        if self._here is None:
            from shardlift.cli.connection.in_process import InProcess  # noqa: PLC0415 - slow to import

            self._here = InProcess()
            if self._cluster is not None:  # the server has exited in the meantime
                say(HERE)
                self._here.begin_work(*self._cluster)
        return self._here


class Session:
    """The state of one CLI invocation. `application` defaults to the server at --url, or the local connection."""

    def __init__(self, application: Application | None = None) -> None:
        self.url: str | None = None
        self.verbose = False
        self.until_approval = False
        self.deadline = Deadline()
        self.is_terminated = False  # SIGTERM was received
        self.is_stopping = False  # waiting for stopped nodes to rejoin before exiting
        self.works_here = False  # prints the notice only once, even for a group with several paths
        self._application = application

    @property
    def folder(self) -> Path:
        given = os.environ.get("SHARDLIFT_HOME")
        return home_named(given) if given else default_home()

    def client(self, *, alone: bool = False) -> Client:
        """Return an API client for --url or the state directory. Raises UsageError if the URL has no token."""
        if self._application is None:
            _warn_of_misspelled()
            self._application = Home(self.folder, alone=alone) if self.url is None else self._server(self.url)
        return Client(self._application, self.deadline)

    def served(self) -> bool:
        """Return whether a server runs the tasks, so that this command need not."""
        return not isinstance(self._application, Home) or self._application.served()

    @contextmanager
    def working(self, cluster_id: str, kinds: Collection[JobKind] = ()) -> Iterator[None]:
        """Run the cluster's tasks during the context, unless a server runs them. See `Home.working`."""
        with self._application.working(cluster_id, kinds) if isinstance(self._application, Home) else nullcontext():
            yield

    @property
    def is_in_process(self) -> bool:
        """Whether this process handles its requests itself, and so must not end abruptly."""
        return isinstance(self._application, Home) and self._application.is_in_process

    def stop_work(self) -> None:
        """Stop the in-process runner immediately, if there is one."""
        if isinstance(self._application, Home):
            self._application.stop_work()

    def stop_jobs(self) -> None:
        """Stop running jobs in this process, so that an upgrade path starts no further hop."""
        if isinstance(self._application, Home):
            self._application.stop_jobs()

    def close(self) -> None:
        if isinstance(self._application, Home):
            self._application.close()

    def _server(self, url: str) -> Server:
        token = os.environ.get("SHARDLIFT_TOKEN")
        if not token:
            profile = stored_credentials(self.folder)
            from shardlift.model.values.addresses import web_url  # noqa: PLC0415 - as above

            with suppress(ValueError):  # `Server` reports an invalid URL
                url = web_url(url)
            if profile is None or profile.url.rstrip("/") != url:  # never send the token to another server
                raise UsageError(
                    f"no token is set for {url}",
                    remedy="set SHARDLIFT_TOKEN to the token that `shardlift credentials` shows on the server",
                )
            token = profile.token
        if not token.isascii() or not token.isprintable():  # http.client's error would leak the token into logs
            raise UsageError(
                "the token contains invalid characters, such as a line break",
                field="SHARDLIFT_TOKEN",
                remedy="set SHARDLIFT_TOKEN to the token that `shardlift credentials` shows on the server",
            )
        tls = None
        if os.environ.get("SHARDLIFT_TLS_CA_FILE"):
            from shardlift.config.settings import load_settings  # noqa: PLC0415 - slow to import, and rarely needed
            from shardlift.system.tls import client_context  # noqa: PLC0415 - as above

            tls = client_context(load_settings())
        return Server(url, {"X-Auth-Token": token}, tls)


def _warn_of_misspelled() -> None:
    """Warn about misspelled variables such as SHARDLIFT_HOM, which would silently select the wrong server."""
    if any(name.startswith("SHARDLIFT_") and name not in _USUAL_VARIABLES for name in os.environ):
        from shardlift.config.settings import warn_of_unknown  # noqa: PLC0415 - slow to import, and rarely needed

        warn_of_unknown(os.environ)


def session_of(context: typer.Context) -> Session:
    found = context.obj
    assert isinstance(found, Session)
    return found


def client_of(context: typer.Context, *, alone: bool = False) -> Client:
    """Return the API client of the current CLI session."""
    return session_of(context).client(alone=alone)


def refuse_url(context: typer.Context) -> None:
    """Raise UsageError if --url is set, for commands that only work locally."""
    url = session_of(context).url
    if url is not None:
        raise UsageError(
            f"`{context.command_path}` does not support --url, because it only works on this machine",
            field="--url",
            value=url,
            remedy="run it without --url and without SHARDLIFT_URL",
        )


def stored_credentials(folder: Path) -> Credentials | None:
    """Load the state directory's profile, or return None if there is none. Raises UsageError if it is unusable."""
    from shardlift.service.home.profile import profile_of  # noqa: PLC0415 - slow to import, needed by few commands

    with as_owner(folder):
        return profile_of(folder / "credentials.toml")


def make_early_timeout(session: Session) -> ShardliftError:
    """Return the error for a timeout that has expired while the request was being checked or prepared."""
    state = "the server may still start the task" if session.served() else "the preparation was canceled"
    return session.deadline.make_error(advise("{}; `shardlift status` shows whether a task exists", state))


def next_step(session: Session, command: str) -> str:
    """Return a hint on how to follow a newly started task with `command`."""
    if session.served():
        return advise("follow it with `{}`", command)
    return advise(
        "no server is running, so the task only makes progress while a terminal is watching it. Start a server, or "
        "run `{}`, which runs the task itself",
        command,
    )
