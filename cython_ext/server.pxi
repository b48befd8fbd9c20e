# The limits, counters and handlers that all connections of a listener share. Included in `_http.pyx`.

from email.utils import formatdate


cdef class Limits:
    """Limits of one server. Times are in seconds and sizes are in bytes."""

    cdef readonly int head_bytes_max, headers_max, pipelined_max, connections_max, connections_per_address_max
    cdef readonly long long bodies_bytes_max
    cdef readonly double head_s, body_s, idle_s

    def __init__(
        self, int head_bytes_max=16384, int headers_max=64, int pipelined_max=16,
        int connections_max=10_000, long long bodies_bytes_max=268_435_456,
        double head_s=5.0, double body_s=30.0, double idle_s=60.0, int connections_per_address_max=2_500,
    ):
        self.head_bytes_max = head_bytes_max
        self.headers_max = headers_max
        self.pipelined_max = pipelined_max
        self.connections_max = connections_max
        self.connections_per_address_max = connections_per_address_max
        self.bodies_bytes_max = bodies_bytes_max
        self.head_s = head_s
        self.body_s = body_s
        self.idle_s = idle_s


cdef class Server:
    """Holds the state that all connections of a listener share. `protocol()` creates the protocol for a new connection.

    `admit(request) -> int` returns the maximum body size of a request. `dispatch(request) -> None` handles a request.
    `refuse(status, code, detail) -> bytes` builds the problem document for input that is rejected before dispatch.
    """

    cdef readonly Limits limits
    cdef readonly Backlog backlog
    cdef object admit, dispatch, refuse, clock
    cdef set connections
    cdef dict addresses  # Number of open connections per client address.
    cdef bint draining
    cdef bytes date_line
    cdef readonly long long requests, bytes_in, bytes_out, refused, body_bytes

    def __init__(self, admit, dispatch, refuse, clock, Limits limits):
        self.admit = admit
        self.dispatch = dispatch
        self.refuse = refuse
        self.clock = clock
        self.limits = limits
        self.backlog = Backlog()
        self.connections = set()
        self.addresses = {}
        self.draining = False
        self.date_line = f"Date: {formatdate(usegmt=True)}\r\n".encode()

    def protocol(self):
        """Returns the protocol object for a new connection. Pass this method to `loop.create_server`."""
        return Connection(self)

    def waiting_requests(self):
        """Returns the dispatched requests whose response has not begun."""
        cdef Connection connection
        waiting = []
        for connection in self.connections:
            if connection.current is not None and not connection.current.answered:
                waiting.append(connection.current)
        return waiting

    @property
    def open_connections(self):
        return len(self.connections)

    @property
    def busy_connections(self):
        cdef Connection connection
        cdef int busy = 0
        for connection in self.connections:
            if connection.current is not None or connection.queue:
                busy += 1
        return busy

    def sweep(self):
        """Closes connections that have timed out. Call it about twice a second.

        Returns True if more connections have timed out than one call handles. In that case, yield to the event loop and call it
        again.
        """
        cdef double now = self.clock()
        cdef int closed = 0
        cdef Connection connection
        self.date_line = f"Date: {formatdate(usegmt=True)}\r\n".encode()
        for connection in list(self.connections):
            if connection.held_bytes:
                connection.check_backlog()
            if connection.stalls_at:
                connection.check_reader(now)
            if connection.deadline and now >= connection.deadline:
                if closed == TIMED_OUT_AT_ONCE:
                    return True
                connection.time_out()
                closed += 1
        return False

    def drain(self):
        """Stops accepting requests. Idle connections are closed now, and busy ones after their current response."""
        cdef Connection connection
        self.draining = True
        for connection in list(self.connections):
            if connection.current is None and not connection.queue:
                connection.close()

    def abort(self):
        """Closes every connection immediately."""
        cdef Connection connection
        for connection in list(self.connections):
            connection.abandon()
