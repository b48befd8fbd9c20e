"""Implements `pair_kernels.weigh_block` as a numba intrinsic that uses vector instructions.

numba only multiplies 32-bit and 64-bit integers. x86 processors can multiply pairs of 16-bit integers and add each pair in one
instruction (`vpmaddwd`), which LLVM selects for explicit vector code like this. On other processors, LLVM compiles the same code
to the instructions that are available.
"""

from collections.abc import Callable
from typing import Any, cast

from llvmlite import ir
from numba.core import cgutils, types
from numba.extending import intrinsic

from taskquorum_server.scheduling.kernels.pair_kernels import LANES, VECTORS


def _weigh_block(typing: Any, pairs: Any, weights: Any, rows: Any, count: Any, start: Any, sums: Any) -> Any:
    """Returns the signature and the code generator, as numba's `intrinsic` requires."""
    signature = types.void(pairs, weights, rows, count, start, sums)
    i16 = ir.IntType(16)
    i32 = ir.IntType(32)
    i64 = ir.IntType(64)
    halves = ir.VectorType(i16, 2 * LANES)
    wide = ir.VectorType(i32, 2 * LANES)
    narrow = ir.VectorType(i32, LANES)

    def picked(first: int, step: int) -> ir.Constant:
        return ir.Constant(narrow, [first + step * lane for lane in range(LANES)])

    def generate(context: Any, builder: Any, signature: Any, given: Any) -> Any:
        array: Any = cgutils.create_struct_proxy
        table, weight, row, out = (array(signature.args[at])(context, builder, given[at]) for at in (0, 1, 2, 5))
        columns = builder.extract_value(table.shape, 1)
        count = given[3]
        start = given[4]
        before = builder.block
        loop = builder.append_basic_block("pair")
        after = builder.append_basic_block("weighed")
        builder.branch(loop)
        builder.position_at_end(loop)
        at = builder.phi(i64)
        sums = [builder.phi(narrow) for _ in range(VECTORS)]
        one = builder.load(builder.gep(weight.data, [at]))
        every = builder.insert_element(ir.Constant(narrow, ir.Undefined), one, i32(0))
        every = builder.shuffle_vector(every, ir.Constant(narrow, ir.Undefined), picked(0, 0))
        factors = builder.sext(builder.bitcast(every, halves), wide)
        first = builder.add(builder.mul(builder.load(builder.gep(row.data, [at])), columns), start)
        more = []
        for vector, before_it in enumerate(sums):
            place = builder.gep(table.data, [builder.add(first, i64(vector * LANES))])
            levels = builder.load(builder.bitcast(place, halves.as_pointer()), align=4)
            product = builder.mul(builder.sext(levels, wide), factors)
            even = builder.shuffle_vector(product, ir.Constant(wide, ir.Undefined), picked(0, 2))
            odd = builder.shuffle_vector(product, ir.Constant(wide, ir.Undefined), picked(1, 2))
            more.append(builder.add(before_it, builder.add(even, odd)))
        following = builder.add(at, i64(1))
        at.add_incoming(i64(0), before)
        at.add_incoming(following, loop)
        for sum_, next_ in zip(sums, more, strict=True):
            sum_.add_incoming(ir.Constant(narrow, [0] * LANES), before)
            sum_.add_incoming(next_, loop)
        builder.cbranch(builder.icmp_signed("<", following, count), loop, after)
        builder.position_at_end(after)
        for vector, result in enumerate(more):
            place = builder.gep(out.data, [builder.add(start, i64(vector * LANES))])
            builder.store(result, builder.bitcast(place, narrow.as_pointer()), align=4)
        return context.get_dummy_value()

    return signature, generate


weigh_block = cast(Callable[..., None], intrinsic(_weigh_block))
