"""The state of one CLI invocation: its API connection and the state directory's profile."""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext, suppress
from pathlib import Path
lazy from collections.abc import Collection

import typer

from shardlift.cli.connection.client import ApiConnection, NativeApiClient, ServerConnection
from shardlift.cli.connection.deadline import CommandDeadline
from shardlift.cli.connection.local_server import find_local_server
from shardlift.cli.display.output import print_notice
from shardlift.config.state_dir import get_default_state_dir, impersonate_owner, resolve_state_dir
from shardlift.errors import ShardliftError, UsageError
from shardlift.messages.remedy import advise
lazy from shardlift.cli.connection.in_process import InProcessConnection
lazy from shardlift.config.settings import load_settings, warn_about_unknown_settings
lazy from shardlift.model.job import JobKind
lazy from shardlift.model.requests import Credentials
lazy from shardlift.model.values.addresses import parse_http_url
lazy from shardlift.service.home.profile import load_profile
lazy from shardlift.tls.contexts import create_client_tls_context

NO_SERVER_NOTICE = (
    "no server is running, so this command runs the task itself. If the terminal closes, it continues in the "
    "background until the task ends or needs an operator"
)
_USUAL_VARIABLES = {"SHARDLIFT_HOME", "SHARDLIFT_URL", "SHARDLIFT_TOKEN", "SHARDLIFT_CLUSTER_PASSWORD"}


class LocalConnection:
    """A connection to the state directory's server that falls back to handling requests in-process.

    The fallback is used when no server is running. It is permanent, because this process may then hold a cluster lease.
    If `in_process_only` is true, requests are always handled in-process.
    """

    name = "the local server"

    def __init__(self, directory: Path, *, in_process_only: bool = False) -> None:
        self._state_dir = directory
        self._in_process_only = in_process_only
        self._embedded: InProcessConnection | None = None
        self._cluster: tuple[str, Collection[JobKind]] | None = None

    def has_server(self) -> bool:
        """Return whether a server is running for the state directory."""
        return find_local_server(self._state_dir) is not None

    @property
    def is_in_process(self) -> bool:
        return self._embedded is not None

    def has_other_runner(self, cluster_id: str) -> bool:
        return self._embedded is not None and self._embedded.has_other_runner(cluster_id)

    def send(self, method: str, path: str, body: bytes | None) -> tuple[int, bytes]:
        return self._select_connection().send(method, path, body)

    def send_with_progress(self, path: str, body: bytes, on_poll: Callable[[], None]) -> tuple[int, bytes]:
        return self._select_connection().send_with_progress(path, body, on_poll)

    def _select_connection(self) -> ApiConnection:
        server = None if self._in_process_only or self._embedded is not None else find_local_server(self._state_dir)
        return server or self._connect_in_process()

    def sleep(self, seconds: float) -> None:
        (self._embedded.sleep if self._embedded else time.sleep)(seconds)

    @contextmanager
    def run_cluster_tasks(self, cluster_id: str, kinds: Collection[JobKind] = ()) -> Iterator[None]:
        """Run the cluster's tasks in this process for the duration of the `with` block.

        `kinds` selects the jobs to run as well. Does nothing while a server handles the requests.
        """
        self._cluster = (cluster_id, kinds)
        try:
            if self._embedded is not None:
                self._embedded.start_runner(cluster_id, kinds)
            yield
            if self._embedded is not None:
                self._embedded.finish_runner()
        finally:
            self.stop_runner()

    def stop_runner(self) -> None:
        """Stop the runner immediately. A RUNNING task is left unchanged for the next process to resume."""
        self._cluster = None
        if self._embedded is not None:
            self._embedded.stop_runner()

    def stop_jobs(self) -> None:
        """Stop running jobs, so that an upgrade path does not start its next hop. Tasks keep running."""
        if self._cluster is not None:
            self._cluster = (self._cluster[0], ())
        if self._embedded is not None:
            self._embedded.stop_jobs()

    def close(self) -> None:
        if self._embedded is not None:
            self._embedded.close()

    def _connect_in_process(self) -> InProcessConnection:
        if self._embedded is None:
            self._embedded = InProcessConnection()
            if self._cluster is not None:  # the server has exited in the meantime
                print_notice(NO_SERVER_NOTICE)
                self._embedded.start_runner(*self._cluster)
        return self._embedded


class Session:
    """The state of one CLI invocation.

    `application` overrides the API connection. By default, the session connects to the server at --url, or uses a
    `LocalConnection` if --url is not set.
    """

    def __init__(self, application: ApiConnection | None = None) -> None:
        self.url: str | None = None
        self.verbose = False
        self.until_approval = False
        self.until_operator = False
        self.deadline = CommandDeadline()
        self.is_terminated = False  # SIGTERM was received
        self.has_own_runner = False  # there was no server at that time
        self.is_watching = False
        self.has_reported_interruption = False
        self.is_stopping = False  # waiting for stopped nodes to rejoin before exiting
        self.has_shown_no_server_notice = False  # prints the notice only once, even for a group with several paths
        self.shown_warnings: set[tuple[str, ...]] = set()
        self.shown_notices: set[str] = set()
        self.shown_stages: set[str] = set()
        self._application = application

    @property
    def state_dir(self) -> Path:
        configured = os.environ.get("SHARDLIFT_HOME")
        return resolve_state_dir(configured) if configured else get_default_state_dir()

    def get_client(self, *, in_process_only: bool = False) -> NativeApiClient:
        """Return an API client for --url or the state directory. Raises UsageError if the URL has no token."""
        if self._application is None:
            _warn_about_unknown_variables()
            self._application = (
                LocalConnection(self.state_dir, in_process_only=in_process_only)
                if self.url is None
                else self._connect_to_server(self.url)
            )
        return NativeApiClient(self._application, self.deadline)

    def has_server(self) -> bool:
        """Return whether a server is available to run tasks. If not, this command must run them itself."""
        return not isinstance(self._application, LocalConnection) or self._application.has_server()

    def must_follow(self, *, watch: bool) -> bool:
        """Return whether this command follows the task that it starts.

        Without a server, nothing else would run that task. Unless `watch` is set, the command then follows it only
        until it needs an operator.
        """
        if watch or self.has_server():
            return watch
        self.until_operator = True
        return True

    def has_other_runner(self, cluster_id: str) -> bool:
        """Return whether another command is running the cluster's tasks, because there is no server."""
        return isinstance(self._application, LocalConnection) and self._application.has_other_runner(cluster_id)

    @contextmanager
    def run_cluster_tasks(self, cluster_id: str, kinds: Collection[JobKind] = ()) -> Iterator[None]:
        """Run the cluster's tasks in this process during the `with` block, if there is no server.

        See `LocalConnection.run_cluster_tasks`.
        """
        with (
            self._application.run_cluster_tasks(cluster_id, kinds)
            if isinstance(self._application, LocalConnection)
            else nullcontext()
        ):
            yield

    @property
    def is_in_process(self) -> bool:
        """Whether API requests are handled in this process instead of by a server.

        If so, the process may be running a task, and must shut down gracefully.
        """
        return isinstance(self._application, LocalConnection) and self._application.is_in_process

    def stop_runner(self) -> None:
        """Stop the in-process runner immediately, if there is one."""
        if isinstance(self._application, LocalConnection):
            self._application.stop_runner()

    def stop_jobs(self) -> None:
        """Stop running jobs in this process, so that an upgrade path does not start its next hop."""
        if isinstance(self._application, LocalConnection):
            self._application.stop_jobs()

    def close(self) -> None:
        if isinstance(self._application, LocalConnection):
            self._application.close()

    def _connect_to_server(self, url: str) -> ServerConnection:
        token = os.environ.get("SHARDLIFT_TOKEN")
        if not token:
            profile = load_stored_credentials(self.state_dir)
            with suppress(ValueError):  # `ServerConnection` reports an invalid URL
                url = parse_http_url(url)
            if profile is None or profile.url.rstrip("/") != url:  # never send the token to another server
                raise UsageError(
                    f"no token is set for {url}",
                    remedy=advise("set SHARDLIFT_TOKEN to the token that `shardlift credentials` shows on the server"),
                )
            token = profile.token
        if not token.isascii() or not token.isprintable():  # http.client's error would leak the token into logs
            raise UsageError(
                "the token contains invalid characters, such as a line break",
                field="SHARDLIFT_TOKEN",
                remedy=advise("set SHARDLIFT_TOKEN to the token that `shardlift credentials` shows on the server"),
            )
        tls = None
        if os.environ.get("SHARDLIFT_TLS_CA_FILE"):
            tls = create_client_tls_context(load_settings())
        return ServerConnection(url, {"X-Auth-Token": token}, tls)


def _warn_about_unknown_variables() -> None:
    """Warn about misspelled variables such as SHARDLIFT_HOM, which would silently select the wrong server."""
    if any(name.startswith("SHARDLIFT_") and name not in _USUAL_VARIABLES for name in os.environ):
        warn_about_unknown_settings(os.environ)


def get_cli_session(context: typer.Context) -> Session:
    session = context.obj
    assert isinstance(session, Session)
    return session


def get_api_client(context: typer.Context, *, in_process_only: bool = False) -> NativeApiClient:
    """Return the API client of the current CLI session."""
    return get_cli_session(context).get_client(in_process_only=in_process_only)


def reject_url_option(context: typer.Context) -> None:
    """Raise UsageError if --url is set, for commands that only work locally."""
    url = get_cli_session(context).url
    if url is not None:
        raise UsageError(
            f"`{context.command_path}` does not support --url, because it only works on this machine",
            field="--url",
            value=url,
            remedy="run it without --url and without SHARDLIFT_URL",
        )


def load_stored_credentials(state_dir: Path) -> Credentials | None:
    """Load the state directory's profile, or return None if there is none. Raises UsageError if it is unusable."""
    with impersonate_owner(state_dir):
        return load_profile(state_dir / "credentials.toml")


def make_preparation_timeout_error(session: Session) -> ShardliftError:
    """Return the error for a timeout that has expired while the request was being checked or prepared."""
    state = "the server may still start the task" if session.has_server() else "the preparation was canceled"
    return session.deadline.make_error(advise("{}; `shardlift status` shows whether a task exists", state))


def format_watch_hint(session: Session, command: str, cluster_id: str) -> str:
    """Return a hint on how to follow a newly started task with `command`."""
    if session.has_server():
        return advise("follow it with `{}`", command)
    if session.has_other_runner(cluster_id):
        return advise("another command is running the task; follow it with `{}`", command)
    return advise(
        "no server is running, so the task only makes progress while a terminal is watching it. Start a server, or "
        "run `{}`, which runs the task itself",
        command,
    )


def describe_runner(session: Session, cluster_id: str) -> str:
    """Return which process runs the task that this command is about to watch. There must be no server."""
    if session.has_other_runner(cluster_id):
        return "no server is running, and another command is running the task. This one takes over if that one ends"
    return NO_SERVER_NOTICE
