# Reads the structure of JSON text without creating an object for each value. Included in `_http.pyx`.

from libc.stdint cimport uint64_t

cdef struct Digest:
    uint64_t low, high


def json_runs(bytes text, Py_ssize_t run_bytes):
    """Splits a JSON array or object into groups of consecutive entries ("runs") that can be decoded separately.

    The text must be a well-formed array or object. Returns a list of (start, end, count), where `text[start:end]` holds `count`
    entries and the commas between them. A run is at most `run_bytes` long, unless it consists of a single entry.
    """
    cdef const char *data = PyBytes_AS_STRING(text)
    cdef Py_ssize_t length = PyBytes_GET_SIZE(text)
    cdef Py_ssize_t at = 0, start = 0, end = 0, count = 0
    cdef int depth = 0
    cdef bint has_value = False
    cdef char c
    cdef list runs = []
    while at < length:
        c = data[at]
        at += 1
        if c == 34:  # "
            while at < length and data[at] != 34:
                at += 2 if data[at] == 92 else 1
            at += 1
            has_value = True
        elif c == 123 or c == 91:  # { [
            depth += 1
            has_value = depth > 1
            if depth == 1:
                start = at
        elif depth == 1 and (c == 44 or c == 125 or c == 93):  # , } ]
            if count and at - 1 - start > run_bytes:
                runs.append((start, end, count))
                start, count = end + 1, 0
            end = at - 1
            count += has_value
            if c != 44:
                break
        elif c == 125 or c == 93:
            depth -= 1
        elif c > 32:
            has_value = True
    if count:
        runs.append((start, end, count))
    return runs


def json_digest(bytes text, bytes context=b""):
    """Returns a 32-digit hexadecimal hash of a JSON value that ignores field order, whitespace and escaping.

    Numbers are hashed as written, and `context` is mixed in as plain bytes. The hash is stored with idempotency keys, so the
    algorithm must never change. It is not cryptographic, because it only distinguishes requests that one tenant sends with the
    same key.
    """
    cdef const unsigned char *at = <const unsigned char *>PyBytes_AS_STRING(text)
    cdef const unsigned char *end = at + PyBytes_GET_SIZE(text)
    # Both arrays have one hash per nesting level. `sequence` is the running hash of an array's items, or of an object's current
    # field. `members` is the sum of the hashes of an object's finished fields, so that their order does not matter.
    cdef Digest[LEVELS_MAX + 1] sequence, members
    cdef bint[LEVELS_MAX + 1] is_object
    cdef Digest value = seeded(0)
    cdef int depth = 0
    cdef unsigned char c
    for c in context:
        absorb(&value, c)
    sequence[0], is_object[0] = value, False
    while at < end:
        c = at[0]
        at += 1
        if c == 34:
            value = seeded(c)
            at = absorb_string(&value, at, end)
        elif c == 123 or c == 91:
            if depth < LEVELS_MAX:
                depth += 1
                sequence[depth], members[depth], is_object[depth] = seeded(c), seeded(c), c == 123
            continue
        elif c == 44 or c == 125 or c == 93:
            if is_object[depth]:
                members[depth].low += sequence[depth].low
                members[depth].high += sequence[depth].high
                sequence[depth] = seeded(123)
            if c == 44 or depth == 0:
                continue
            value = members[depth] if is_object[depth] else sequence[depth]
            depth -= 1
        elif c <= 32 or c == 58:  # :
            continue
        else:
            value = seeded(1)
            absorb(&value, c)
            while at < end and at[0] > 32 and at[0] != 44 and at[0] != 125 and at[0] != 93:
                absorb(&value, at[0])
                at += 1
        sequence[depth].low = scrambled(sequence[depth].low * 0x9E3779B97F4A7C15ULL + value.low)
        sequence[depth].high = scrambled(sequence[depth].high * 0xC2B2AE3D27D4EB4FULL + value.high) + sequence[depth].low
    cdef char[32] digits
    cdef const char *alphabet = b"0123456789abcdef"
    cdef int i
    for i in range(16):
        digits[i] = alphabet[(sequence[0].high >> (60 - 4 * i)) & 15]
        digits[16 + i] = alphabet[(sequence[0].low >> (60 - 4 * i)) & 15]
    return digits[:32].decode("ascii")


cdef const unsigned char *absorb_string(Digest *digest, const unsigned char *at, const unsigned char *end) noexcept:
    """Adds the code points of the string that starts at `at` to the hash, and returns the position after its closing quote."""
    cdef int point, more
    cdef bint is_escape_next
    while at < end and at[0] != 34:
        point = at[0]
        at += 1
        if point >= 0xC0:
            more = 1 if point < 0xE0 else 2 if point < 0xF0 else 3
            point &= 0x3F >> more
            while more and at < end:
                point = point << 6 | at[0] & 0x3F
                at += 1
                more -= 1
        elif point == 92 and at < end:
            point = at[0]
            at += 1
            if point == 117 and end - at >= 4:  # u
                point = hex_unit(at, end)
                at += 4
                is_escape_next = end - at >= 6 and at[0] == 92 and at[1] == 117
                if 0xD800 <= point <= 0xDBFF and is_escape_next:
                    point = 0x10000 + ((point - 0xD800) << 10) + (hex_unit(at + 2, end) - 0xDC00)
                    at += 6
            elif point == 98:  # b
                point = 8
            elif point == 102:  # f
                point = 12
            elif point == 110:  # n
                point = 10
            elif point == 114:  # r
                point = 13
            elif point == 116:  # t
                point = 9
        absorb(digest, point)
    return at + 1 if at < end else end


cdef inline Digest seeded(uint64_t kind) noexcept:
    cdef Digest digest
    digest.low = 0x243F6A8885A308D3ULL + (kind << 32)
    digest.high = 0x13198A2E03707344ULL + (kind << 40)
    return digest


cdef inline void absorb(Digest *digest, uint64_t unit) noexcept:
    cdef uint64_t low = (digest.low ^ unit) * 0x9E3779B97F4A7C15ULL
    cdef uint64_t high = (digest.high + unit) * 0xC2B2AE3D27D4EB4FULL
    digest.low = low ^ (low >> 29)
    digest.high = high ^ (high >> 32)


cdef inline uint64_t scrambled(uint64_t bits) noexcept:
    """Spreads every input bit over all output bits, with the constants of SplitMix64."""
    bits = (bits ^ (bits >> 30)) * 0xBF58476D1CE4E5B9ULL
    bits = (bits ^ (bits >> 27)) * 0x94D049BB133111EBULL
    return bits ^ (bits >> 31)
