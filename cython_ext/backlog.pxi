# Bounds the memory of the responses that clients have not read yet.


cdef class Backlog:
    """Counts the bytes that wait in the connections of each owner, which is a tenant.

    An owner has room while it holds less than is still free of `bytes_max`, so one owner takes about half at most.
    Streams and the responses to writes cannot be refused. If they exceed `bytes_max` by half, the largest owner loses its
    connections, oldest first. A large body that several connections of an owner refer to counts once.
    """

    cdef public long long bytes_max
    cdef readonly long long total
    cdef dict totals, connections
    cdef dict holders  # The number of references to each large body, by its owner and id.

    def __cinit__(self):
        self.bytes_max = 256 << 20
        self.totals = {}
        self.connections = {}
        self.holders = {}

    cdef bint has_room(self, owner):
        return owner not in self.totals or self.totals[owner] < self.bytes_max - self.total

    cdef add(self, Connection connection, owner, bytes data):
        cdef long long size = len(data)
        cdef Connection oldest
        if not connection.held_bytes:
            connection.owner = owner
            connection.held_bodies = []
            self.connections.setdefault(owner, {})[connection] = None
        connection.held_bytes += size
        if size > PIECE_BYTES:
            connection.held_bodies.append(data)
            key = (connection.owner, id(data))
            self.holders[key] = self.holders.get(key, 0) + 1
            if self.holders[key] > 1:
                return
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
        cdef long long size = connection.held_bytes
        if not size:
            return
        for body in connection.held_bodies:
            key = (connection.owner, id(body))
            self.holders[key] -= 1
            if self.holders[key]:
                size -= len(body)
            else:
                del self.holders[key]
        self.total -= size
        self.totals[connection.owner] -= size
        connection.held_bytes = 0
        connection.held_bodies = None
        del self.connections[connection.owner][connection]
        if not self.connections[connection.owner]:
            del self.connections[connection.owner], self.totals[connection.owner]
