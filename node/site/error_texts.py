"""What other hosts learn of an error at a site."""

import traceback

from protocol.components.loader import origin_of
from protocol.errors import BadInput, HearsayError, PrivateInput
from protocol.host.custom_files import custom_files


def shared_text(error: BaseException) -> str:
    """Return the text of an error if Hearsay has written all of it, and otherwise its type, file and line."""
    if isinstance(error, PrivateInput):
        return error.shared
    chain = _chain(error)
    # A refusal often repeats the text of the error that has caused it.
    quoted = chain if isinstance(error, BadInput) else chain[:1]
    return without_text(error) if any(map(_may_quote_data, quoted)) else str(error)


def without_text(error: BaseException) -> str:
    """Return the type, file and line of an error, or of its cause if Hearsay has only passed that on."""
    cause = next(filter(_may_quote_data, _chain(error)), error)
    return f"{origin_of(cause)}; only the site's own output has its text"


def _chain(error: BaseException) -> list[BaseException]:
    """Return an error, and those during whose handling it was raised."""
    chain = [error]
    while (earlier := chain[-1].__cause__ or chain[-1].__context__) and earlier not in chain:
        chain.append(earlier)
    return chain


def _may_quote_data(error: BaseException) -> bool:
    frames = traceback.extract_tb(error.__traceback__)
    is_raised_by_user = bool(frames) and frames[-1].filename in custom_files
    return is_raised_by_user or isinstance(error, PrivateInput) or not isinstance(error, HearsayError)
