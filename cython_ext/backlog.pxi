# Bounds the memory of the responses that clients have not read yet.


cdef class Backlog:
    """Counts the bytes that wait in the connections of each owner, which is a tenant.

    An owner has room while it holds less than is still free of `bytes_max`, so one owner takes about half at most.
    Streams and the responses to writes cannot be refused. If they exceed `bytes_max` by half, the largest owner loses its
    connections, oldest first.
    """

    cdef public long long bytes_max
    cdef readonly long long total
    cdef dict totals, connections

    def __cinit__(self):
        self.bytes_max = 256 << 20
        self.totals = {}
        self.connections = {}

    cdef bint has_room(self, owner):
        return owner not in self.totals or self.totals[owner] < self.bytes_max - self.total

    cdef add(self, Connection connection, owner, long long size):
        cdef Connection oldest
        if not connection.held_bytes:
            connection.owner = owner
            self.connections.setdefault(owner, {})[connection] = None
        connection.held_bytes += size
        self.totals[connection.owner] = self.totals.get(connection.owner, 0) + size
        self.total += size
        while self.total > self.bytes_max + self.bytes_max // 2:
            oldest = next(iter(self.connections[max(self.totals, key=self.totals.get)]))
            self.release(oldest)
            oldest.closed = True
            oldest.writable = False
            oldest.outbox = None
            oldest.transport.abort()

    cdef release(self, Connection connection):
        if not connection.held_bytes:
            return
        self.total -= connection.held_bytes
        self.totals[connection.owner] -= connection.held_bytes
        connection.held_bytes = 0
        del self.connections[connection.owner][connection]
        if not self.connections[connection.owner]:
            del self.connections[connection.owner], self.totals[connection.owner]
