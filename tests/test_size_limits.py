"""`tools/size_limits.py` finds where functions end, whatever brackets their strings and comments hold."""

import pytest

from tools.size_limits import FINDERS


@pytest.mark.parametrize(
    ("suffix", "text", "spans"),
    [
        (".py", "@cached\ndef f():\n    def g():\n        pass\n\n    pass\n", [(2, 6), (3, 4)]),
        (".pyx", "cdef class A:\n    cdef int f(\n        self,\n    ):\n\n        pass\n\n    def g(self):\n        pass\n",
         [(2, 6), (8, 9)]),
        (".rs", "fn f<'a>(a: &'a [u8; 2]) {\n    // }\n    g('}', b'{', r#\"\"}\"#);\n}\nfn g();\n", [(1, 4), (5, 5)]),
        (".js", "function f({ a }) {\n  return `}${a}`;\n}\nconst g = (a) => h(\n  a,\n);\n", [(1, 3), (4, 6)]),
    ],
)  # fmt: skip
def test_functions_are_found(suffix: str, text: str, spans: list[tuple[int, int]]) -> None:
    assert list(FINDERS[suffix](text)) == spans
