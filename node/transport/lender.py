"""The sender's side of shared memory: a device's payload buffers, and which neighbours read them in place."""

from node.transport.payloads import SendBuffer, in_host_memory, page_lock
from node.transport.shared_folder import BufferFolder
from node.transport.shared_memory import MAX_REFERENCES, MIN_BYTES, Loan, SharedBuffer
from protocol.experiment.base.limits import MAX_DEVICES
from protocol.host.notes import warn


class Lender:
    """Allocates the payload buffers of one device, and keeps track of their loans."""

    def __init__(self, max_loans: int, *, shares_memory: bool, folder: BufferFolder | None = None) -> None:
        """max_loans: payloads that one neighbour may hold in place. folder: as in `SharedBuffer`."""
        self._max_loans = max_loans
        self._shares_memory = shares_memory
        self._folder = folder
        self._receivers: dict[int, int] = {}
        """Number of each neighbour's process in the tables of shared buffers, if it is not the device's."""
        self._loans: dict[int, list[Loan]] = {}
        self._num_returned = 0
        self._dead: set[int] = set()
        """Numbers of processes that died."""

    def allocate(self, num_bytes: int) -> SendBuffer:
        """Return a new payload buffer, in shared memory if it is large and that is possible."""
        if self._shares_memory and num_bytes >= MIN_BYTES:
            try:
                shared = SharedBuffer(num_bytes, self._dead, self._folder)
                page_lock(shared.payload)
                return SendBuffer(shared.payload, shared)
            except OSError as error:
                self._shares_memory = False
                warn(f"no shared memory ({error.strerror}): payloads go through the sockets")
        return in_host_memory(num_bytes)

    def refer(self, device: int, outgoing: SendBuffer) -> tuple[bytes, bool]:
        """Return the reference for the next frame to a neighbour, and whether it may replace the payload.

        The reference is empty if the buffer is not shared. Loans are limited because the kernel takes
        thousands of headers for a neighbour that hangs, and each would keep a buffer.

        References to other buffers of the pool may follow, so that only one payload has to pass the socket.
        """
        shared, receiver = outgoing.shared, self._receivers.get(device, device)
        if shared is None:
            return b"", False
        if not shared.is_open(receiver):
            others = (one.shared for one in outgoing.pool if one is not outgoing)
            unopened = [shared, *(one for one in others if one and not one.is_open(receiver))]
            return b"".join(one.reference(receiver) for one in unopened[:MAX_REFERENCES]), False
        self._loans[device] = loans = [loan for loan in self._loans.get(device, ()) if not loan.done]
        return shared.reference(receiver), len(loans) < self._max_loans

    def lend(self, device: int, outgoing: SendBuffer) -> None:
        """Register that a neighbour was sent the reference instead of the payload."""
        assert outgoing.shared is not None
        outgoing.sent(loan := outgoing.shared.lend(self._receivers.get(device, device)))
        self._loans[device].append(loan)

    def forget(self, device: int) -> None:
        """Release the buffers that a dead neighbour has borrowed."""
        self._dead.add(self._receivers.get(device, device))

    def readmit(self, device: int) -> None:
        """Prepare for the new process of a neighbour that was forgotten."""
        self._receivers[device] = MAX_DEVICES + self._num_returned
        self._num_returned += 1
