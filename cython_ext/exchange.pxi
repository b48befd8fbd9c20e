# The request and response objects that handlers use. Included in `_http.pyx`.


cdef class Request:
    """An HTTP request.

    `route` and `params` are for the handler's own use, and the handler may replace `body`. `on_gone` is called without arguments
    if the client disconnects before the response is complete. `response_headers` holds header lines that are added to any
    response to this request, including a rejection by the parser. The unread part of the response counts against `owner`.
    """

    cdef readonly str method, path, query
    cdef readonly dict headers
    cdef public bytes body, response_headers
    cdef public object route, params, on_gone, owner
    cdef readonly double started
    cdef Connection connection
    cdef list chunks
    cdef bint keep_alive, old, answered, awaits_continue
    cdef long long counted_bytes  # Number of bytes that this request contributes to `Server.body_bytes`.
    cdef readonly int status
    cdef tuple rejection

    cpdef answer(self, int status, body, bytes content_type=b"application/json", bytes extra=b""):
        """Sends a complete response. `extra` holds additional header lines, each ending with CRLF.

        `body` is bytes or a list of bytes. Large ones are not copied, so several responses can share them.

        Does nothing if the client has disconnected. Raises RuntimeError if a response was already sent.
        """
        if self.answered:
            raise RuntimeError("this request already has a response. Call answer() or stream() only once.")
        self.answered = True
        self.status = status
        self.on_gone = None
        if self.connection is not None:
            self.connection.write_answer(self, status, body if type(body) is list else [body], content_type, extra)

    def answer_in_advance(self, int status, bytes body, bytes content_type, bytes extra):
        """Responds in place of the handler, and closes the connection.

        The handler continues as if the client were still waiting, and its own response is discarded.
        """
        if self.connection is not None and not self.answered:
            self.connection.last = True
            self.connection.write_answer(self, status, [body], content_type, extra)

    def drop_body(self):
        """Discards the body, including the part that has not arrived yet. Returns False if the request was already dispatched."""
        if self.connection is None or self.connection.current is self:
            return False
        self.connection.release(self)
        return True

    @property
    def is_answered(self):
        return self.answered

    @property
    def has_room(self):
        """Whether the owner's unread responses leave room for another large one."""
        return self.connection is None or self.connection.server.backlog.has_room(self.owner)

    def stream(self, int status, bytes content_type, bytes extra=b""):
        """Starts a response of unknown length and returns its `Stream`."""
        if self.answered:
            raise RuntimeError("this request already has a response. Call answer() or stream() only once.")
        self.answered = True
        self.status = status
        stream = Stream.__new__(Stream)
        (<Stream>stream).request = self
        if self.connection is not None:
            self.connection.begin_stream(self, <Stream>stream, status, content_type, extra)
        else:
            (<Stream>stream).ended = True
        return stream


cdef class Stream:
    """A streaming response. `on_drain` is called when a full write buffer has drained."""

    cdef Request request
    cdef bint ended
    cdef public object on_drain

    @property
    def open(self):
        return not self.ended

    @property
    def writable(self):
        """Whether the write buffer has room. If not, wait for `on_drain` before sending more."""
        return not self.ended and self.request.connection is not None and self.request.connection.writable

    def send(self, bytes piece):
        """Sends a chunk of the response. Does nothing after the stream has ended."""
        if self.ended or self.request.connection is None or not piece:
            return
        if self.request.old:
            self.request.connection.write(piece)
        else:
            self.request.connection.write(b"%x\r\n%b\r\n" % (len(piece), piece))

    def end(self):
        if self.ended:
            return
        self.ended = True
        self.on_drain = None
        self.request.on_gone = None
        if self.request.connection is not None:
            if not self.request.old:
                self.request.connection.write(b"0\r\n\r\n")
            self.request.connection.finish(self.request)

    def abort(self):
        """Closes the connection without the final chunk, so that the client can tell that the response is incomplete."""
        if self.ended:
            return
        self.ended = True
        self.on_drain = None
        self.request.on_gone = None
        if self.request.connection is not None:
            self.request.connection.abandon()
