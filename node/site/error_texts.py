"""What other hosts learn of an error at a site."""

import traceback

from protocol.components.loader import origin_of
from protocol.errors import BadInput, HearsayError, PrivateInput, QuotingInput
from protocol.host.custom_files import custom_files


def shared_text(error: BaseException) -> str:
    """Return a description of an error that a site can send to other hosts without revealing data.

    A message that may quote data, such as one from user code, is replaced by the error's type, file and line.
    """
    if isinstance(error, PrivateInput):
        return error.shared
    chain = _chain(error)
    # A refusal often repeats the text of the error that has caused it.
    quoting = list(filter(_may_quote_data, chain if isinstance(error, BadInput) else chain[:1]))
    if not quoting:
        return str(error)
    subject = next((f"{one.subject}: " for one in chain if isinstance(one, QuotingInput)), "")
    cause = next((one for one in quoting if not isinstance(one, QuotingInput)), chain[-1])
    return f"{subject}{origin_of(cause)}; only the site's own output has its text"


def _chain(error: BaseException) -> list[BaseException]:
    """Return an exception, followed by the chain of exceptions that caused it."""
    chain = [error]
    while (earlier := chain[-1].__cause__ or chain[-1].__context__) and earlier not in chain:
        chain.append(earlier)
    return chain


def _may_quote_data(error: BaseException) -> bool:
    frames = traceback.extract_tb(error.__traceback__)
    is_raised_by_user = bool(frames) and frames[-1].filename in custom_files
    is_marked = isinstance(error, PrivateInput | QuotingInput)
    return is_raised_by_user or is_marked or not isinstance(error, HearsayError)
