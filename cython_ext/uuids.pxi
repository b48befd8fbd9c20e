# Parses lists of UUID strings. Included in `_http.pyx`.

from cpython.bytes cimport PyBytes_FromStringAndSize
from cpython.unicode cimport PyUnicode_AsUTF8AndSize

cdef signed char[256] HEX_DIGITS
for _code in range(256):
    HEX_DIGITS[_code] = int(chr(_code), 16) if chr(_code) in "0123456789abcdefABCDEF" else -1


cdef bint read_uuid(str text, unsigned char *out) except -1:
    """Parses a UUID string into 16 bytes at `out`. Returns False if the string is not a UUID."""
    cdef Py_ssize_t length
    cdef const unsigned char *at = <const unsigned char *>PyUnicode_AsUTF8AndSize(text, &length)
    cdef int i, pair
    if length != 36 or at[8] != 45 or at[13] != 45 or at[18] != 45 or at[23] != 45:
        return False
    for i in range(16):
        at += i == 4 or i == 6 or i == 8 or i == 10
        # An invalid digit maps to -1, which makes the whole pair negative.
        pair = HEX_DIGITS[at[0]] * 16 | HEX_DIGITS[at[1]]
        if pair < 0:
            return False
        out[i] = pair
        at += 2
    return True


def pack_uuids(list texts):
    """Returns the concatenated 16-byte values of the UUID strings, or None if any string is not a UUID."""
    cdef bytes packed = PyBytes_FromStringAndSize(NULL, 16 * len(texts))
    cdef unsigned char *out = <unsigned char *>PyBytes_AS_STRING(packed)
    for text in texts:
        if not read_uuid(text, out):
            return None
        out += 16
    return packed
