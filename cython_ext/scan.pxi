# Validates and splits JSON text without decoding it. Included in `_http.pyx`.

from cpython.bytes cimport PyBytes_AS_STRING, PyBytes_GET_SIZE

cdef enum:
    SCAN_DEEP = 1
    SCAN_NUMBER = 2
    SCAN_SURROGATE = 3
    SCAN_ENCODING = 4
    INTEGER_SURE = 19  # An integer with fewer digits than this always fits in 64 bits.
    DOUBLE_SURE = 300  # A number with fewer digits than this and no exponent always fits in a double.
    LEVELS_MAX = 255

cdef bytes UNSIGNED_MAX = b"18446744073709551615"
cdef bytes SIGNED_MIN = b"9223372036854775808"
# Numbers from 2^1024 − 2^970 upwards round to infinity as a double.
cdef bytes OVERFLOW_DIGITS = str(int("1" * 54 + "0" * 970, 2)).encode()


def scan_json(bytes text, int depth_max):
    """Scans JSON text for problems that a decoder would miss if it only decoded part of the text.

    Returns None if there are no problems, and otherwise (problem, byte offset). The problems are:

    * 1: objects and arrays are nested deeper than `depth_max`.
    * 2: a number is out of range (an integer beyond 64 bits, or a float that overflows a double).
    * 3: a string has an unpaired surrogate.
    * 4: the text is not valid UTF-8.

    JSON syntax is not checked. The scan takes one pass, at about 1 GB/s.
    """
    cdef const unsigned char *begin = <const unsigned char *>PyBytes_AS_STRING(text)
    cdef const unsigned char *at = begin
    cdef const unsigned char *end = at + PyBytes_GET_SIZE(text)
    cdef const unsigned char *first
    cdef unsigned char c, high = 0
    cdef int depth = 0
    cdef int unit
    cdef bint kept
    while at < end:
        c = at[0]
        at += 1
        high |= c
        if c == 34:  # "
            while at < end and at[0] != 34:
                c = at[0]
                at += 1
                high |= c
                if c != 92:  # \
                    continue
                if at < end and at[0] == 117:  # u
                    unit = hex_unit(at + 1, end)
                    if 0xDC00 <= unit <= 0xDFFF:
                        return SCAN_SURROGATE, at - 1 - begin
                    if 0xD800 <= unit <= 0xDBFF:
                        if end - at < 7 or at[5] != 92 or at[6] != 117:
                            return SCAN_SURROGATE, at - 1 - begin
                        unit = hex_unit(at + 7, end)
                        if not 0xDC00 <= unit <= 0xDFFF:
                            return SCAN_SURROGATE, at - 1 - begin
                        at += 6
                at += 1
            at += 1
        elif 48 <= c <= 57:
            first = at - 1
            while at < end and 48 <= at[0] <= 57:
                at += 1
            if at < end and (at[0] == 46 or at[0] | 32 == 101):  # . e
                at += at[0] == 46
                while at < end and 48 <= at[0] <= 57:
                    at += 1
                if at < end and at[0] | 32 == 101:
                    while at < end and in_number(at[0]):
                        at += 1
                    kept = is_finite(first, at)
                else:
                    kept = at - first < DOUBLE_SURE or is_finite(first, at)
            else:
                kept = at - first < INTEGER_SURE or is_64_bits(first, at, first > begin and (first - 1)[0] == 45)
            if not kept:
                return SCAN_NUMBER, first - begin
        elif c == 123 or c == 91:  # { [
            depth += 1
            if depth > depth_max:
                return SCAN_DEEP, at - 1 - begin
        elif c == 125 or c == 93:
            depth -= 1
    if high >= 128:
        try:
            text.decode("utf-8")
        except UnicodeDecodeError as error:
            return SCAN_ENCODING, error.start
    return None


cdef inline bint in_number(unsigned char c) noexcept:
    """Returns whether `c` can be part of a JSON number: a digit, `.`, `e`, `E` or a sign."""
    return 48 <= c <= 57 or c == 46 or c == 101 or c == 69 or c == 43 or c == 45


cdef bint is_64_bits(const unsigned char *first, const unsigned char *end, bint negative):
    digits, most = first[:end - first], SIGNED_MIN if negative else UNSIGNED_MAX
    return len(digits) < len(most) or (len(digits) == len(most) and digits <= most)


cdef bint is_finite(const unsigned char *first, const unsigned char *end):
    """Returns whether a number is within the range of a double. Loss of precision is allowed."""
    cdef const char *limit = OVERFLOW_DIGITS
    cdef const unsigned char *at = first
    cdef const unsigned char *significant = NULL
    cdef const unsigned char *digits_end
    cdef long long magnitude = 0, exponent = 0  # The number is 0.DIGITS × 10^(magnitude ± exponent).
    cdef bint is_fraction = False, is_negative = False
    while at < end and at[0] | 32 != 101:
        if at[0] == 46:
            is_fraction = True
        elif significant == NULL and at[0] == 48:
            magnitude -= is_fraction
        else:
            if significant == NULL:
                significant = at
            magnitude += not is_fraction
        at += 1
    digits_end = at
    while at < end:
        is_negative |= at[0] == 45
        if 48 <= at[0] <= 57 and exponent < 1 << 40:
            exponent = exponent * 10 + (at[0] - 48)
        at += 1
    magnitude += -exponent if is_negative else exponent
    if significant == NULL or magnitude != 309:
        return significant == NULL or magnitude < 309
    while significant < digits_end and limit[0]:
        if significant[0] != 46:
            if significant[0] != limit[0]:
                return significant[0] < limit[0]
            limit += 1
        significant += 1
    return limit[0] != 0


def json_path(bytes text, Py_ssize_t offset):
    """Returns the path to the value at a byte offset of JSON text, which `scan_json` must have accepted up to that offset.

    The path consists of array indexes and field names. The names are raw bytes, including their quotes.
    """
    cdef const unsigned char *begin = <const unsigned char *>PyBytes_AS_STRING(text)
    cdef Py_ssize_t at = 0, length = min(offset, PyBytes_GET_SIZE(text))
    cdef Py_ssize_t[LEVELS_MAX + 1] name, name_end, place
    cdef bint[LEVELS_MAX + 1] is_object
    cdef bint is_name = False
    cdef int depth = 0
    cdef unsigned char c
    while at < length:
        c = begin[at]
        if c == 34:
            first = at
            at += 1
            while at < length and begin[at] != 34:
                at += 2 if begin[at] == 92 else 1
            if is_name and at < length:
                name[depth], name_end[depth] = first, at + 1
            is_name = False
        elif c == 123 or c == 91:
            if depth == LEVELS_MAX:
                break
            depth += 1
            is_name = is_object[depth] = c == 123
            name[depth] = name_end[depth] = place[depth] = 0
        elif (c == 125 or c == 93) and depth > 0:
            depth -= 1
        elif c == 44:
            place[depth] += 1
            is_name = is_object[depth]
        at += 1
    return [text[name[level]:name_end[level]] if is_object[level] else place[level] for level in range(1, depth + 1)]


cdef int hex_unit(const unsigned char *at, const unsigned char *end) noexcept:
    """Parses four hexadecimal digits. Returns −1 if they are missing or invalid."""
    cdef int unit = 0
    cdef int i
    cdef unsigned char c
    if end - at < 4:
        return -1
    for i in range(4):
        c = at[i]
        if 48 <= c <= 57:
            unit = unit * 16 + (c - 48)
        elif 97 <= (c | 32) <= 102:
            unit = unit * 16 + ((c | 32) - 87)
        else:
            return -1
    return unit


def json_parts(bytes text):
    """Splits a JSON object or array into the raw bytes of its entries. Returns None if quotes or brackets are unbalanced.

    Only the top level is parsed. An invalid entry does not affect the others, and is detected when the caller decodes it.
    """
    cdef const char *start = PyBytes_AS_STRING(text)
    cdef Py_ssize_t end = PyBytes_GET_SIZE(text)
    cdef Py_ssize_t at = 0
    cdef Py_ssize_t begun
    cdef bint quoted = False
    cdef int depth = 0
    cdef unsigned char c, closing
    cdef list parts = []
    while end > 0 and is_space(start[end - 1]):
        end -= 1
    while at < end and is_space(start[at]):
        at += 1
    if end - at < 2 or (start[at] != 123 and start[at] != 91):
        return None
    closing = start[at] + 2  # } or ]
    if <unsigned char>start[end - 1] != closing:
        return None
    at += 1
    end -= 1
    begun = at
    while at < end:
        c = start[at]
        at += 1
        if quoted:
            if c == 34:
                quoted = False
            elif c == 92:
                at += 1
        elif c == 34:
            quoted = True
        elif c == 123 or c == 91:
            depth += 1
        elif c == 125 or c == 93:
            depth -= 1
            if depth < 0:
                return None
        elif c == 44 and depth == 0:
            parts.append(text[begun:at - 1])
            begun = at
    if quoted or depth or at > end:
        return None
    last = text[begun:end]
    if parts or last.strip():
        parts.append(last)
    return parts


cdef bint is_space(char c) noexcept:
    return c == 32 or c == 9 or c == 10 or c == 13
