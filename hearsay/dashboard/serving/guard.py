"""Decides who may see the page, and tells browsers what it may do."""

import re
from base64 import b64encode
from hashlib import sha256
from secrets import compare_digest

from starlette.datastructures import MutableHeaders
from starlette.requests import Request
from starlette.responses import PlainTextResponse, RedirectResponse, Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from hearsay.dashboard.serving.address import ALLOW_HOST, LOOPBACK, Address

ADD_SLASH = (
    'if (!location.pathname.endsWith("/")) '
    'location.replace(location.origin + location.pathname + "/" + location.search + location.hash)'
)
"""Script for a proxy's address without the final slash, which relative links need."""
POLICY = (
    "default-src 'none'; script-src 'self'; connect-src 'self'; img-src 'self' data:; "
    "style-src 'self' 'unsafe-inline'; "  # the chart library makes its own styles
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)
HEADERS = {
    "Content-Security-Policy": POLICY,
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "private, no-cache",
}
_ROUTE = re.compile(r"/(api/\w+|static/[^/]+)?$")
"""The end of a path that names a route. Some proxies pass their path prefix on, and not all announce it."""


class Guard:
    """Admits requests with the token, or without one those whose host is loopback or an allowed proxy.

    Another site could otherwise point its own name at the loopback address, and read the page.
    """

    def __init__(self, app: ASGIApp, address: Address) -> None:
        self._app = app
        self._token = address.token
        self._hosts = {LOOPBACK, "localhost", "[::1]", address.host.lower(), *address.proxy_hosts}
        self._has_proxy = bool(address.proxy_hosts)
        digest = b64encode(sha256(ADD_SLASH.encode()).digest()).decode()
        policy = POLICY.replace("script-src 'self'", f"script-src 'self' 'sha256-{digest}'")
        self._headers = HEADERS | {"Content-Security-Policy": policy} if self._has_proxy else HEADERS
        self._cookie = f"hearsay-{address.port}"  # browsers share cookies among the ports of a host

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Answer a request, or pass it on."""

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                headers = MutableHeaders(scope=message)
                for name, value in self._headers.items():
                    headers.setdefault(name, value)
            await send(message)

        if self._has_proxy and (route := _ROUTE.search(scope["path"])):
            scope = {**scope, "path": route[0]}
        answer = self._own_answer(Request(scope)) or self._app
        await answer(scope, receive, send_with_headers)

    def _own_answer(self, request: Request) -> Response | None:
        if not self._token:
            host = request.headers.get("host", "").lower()
            name, _, port = host.rpartition(":")  # any port will do: a tunnel has its own
            name = name if port.isdecimal() else host
            if name in self._hosts:
                return None
            name = name if re.fullmatch(r"\w[\w.-]*", name) else "NAME"  # users paste it into a shell
            return PlainTextResponse(
                f"Open the dashboard as {LOOPBACK} or localhost. If {name} is a proxy of yours, such as "
                f"JupyterHub, start `hearsay serve` with --allow-host {name}; for --live, set "
                f"{ALLOW_HOST}={name}.\n",
                403,
            )
        if self._is_token(request.query_params.get("token", "")):
            if request.scope["path"] != "/":
                return None
            onward = RedirectResponse("./", 303)  # takes the token out of the address bar
            onward.set_cookie(self._cookie, self._token, httponly=True)
            return onward
        if self._is_token(request.cookies.get(self._cookie, "")):
            return None
        return PlainTextResponse("Open the full URL that `hearsay serve` printed, with its token.\n", 403)

    def _is_token(self, text: str) -> bool:
        return compare_digest(text.encode(errors="replace"), self._token.encode())
