"""Generates the functions through which Python calls compiled kernels, in LLVM's intermediate representation.

Each entry point has the C signature `PyObject *(PyObject *arguments, PyObject *ndarray_type)`. It checks and unpacks the tuple of
arguments, runs the kernel without the GIL, and converts the result. It raises TypeError or OverflowError if an argument has
another type than the kernel was compiled for. If the kernel fails, it raises RuntimeError with numba's pickled exception.

numba's own wrappers cannot be used, because they call into numba's extension modules and leave the type checks to its dispatcher.
These use only Python's C API and the fields of an array that NumPy's ABI fixes.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

import numpy as np
from llvmlite import ir
from numba.core import cgutils, types
from numba.core.registry import cpu_target
from numba.np.numpy_support import as_dtype

_BOOL = ir.IntType(1)
_BYTE = ir.IntType(8)
_INT = ir.IntType(32)
_LONG = ir.IntType(64)
_DOUBLE = ir.DoubleType()
_VOID = ir.VoidType()
_POINTER: Final = _BYTE.as_pointer()
_NULL: Final = _POINTER(None)
_HEAD: Final = ir.ArrayType(_BYTE, object.__basicsize__)
_ARRAY: Final = ir.LiteralStructType([_HEAD, _POINTER, _INT, _LONG.as_pointer(), _LONG.as_pointer(), _POINTER, _POINTER, _INT])
"""The start of NumPy's `PyArrayObject`: head, data, nd, dimensions, strides, base, descr and flags."""
_DTYPE: Final = ir.LiteralStructType([_HEAD, _POINTER, _BYTE, _BYTE, _BYTE, _BYTE, _INT])
"""The start of NumPy's `PyArray_Descr`: head, typeobj, kind, type, byteorder, flags and type_num."""
_LAYOUT_FLAGS: Final = {"C": 0x1, "F": 0x2, "A": 0}
_ALIGNED: Final = 0x100
_WRITEABLE: Final = 0x400
_SWAPPED: Final = ord(np.dtype(np.int64).newbyteorder().byteorder)


def generate(kernels: Mapping[str, Any]) -> ir.Module:
    """Returns a module with an entry point for each of numba's compilation results, under the given names."""
    generator = _Generator()
    for name, compiled in kernels.items():
        generator.add_entry_point(name, compiled)
    return generator.module


class _Generator:
    def __init__(self) -> None:
        self._context = cpu_target.target_context
        self.module = self._context.create_module("entry_points")
        self._readers: dict[Any, ir.Function] = {}

    def add_entry_point(self, name: str, compiled: Any) -> None:
        context = self._context
        signature = compiled.signature
        function = ir.Function(self.module, ir.FunctionType(_POINTER, [_POINTER, _POINTER]), name)
        given, array_type = function.args
        builder = ir.IRBuilder(function.append_basic_block())
        places = [builder.alloca(context.get_value_type(kind)) for kind in signature.args]
        with builder.if_then(builder.not_(self._read_items(builder, signature.args, given, array_type, places)), likely=False):
            with builder.if_then(cgutils.is_null(builder, _call(builder, "PyErr_Occurred", _POINTER))):
                self._raise(builder, "PyExc_TypeError", self._build(builder, "s", self._text("it was compiled for other types")))
            builder.ret(_NULL)
        kernel = context.declare_function(self.module, compiled.fndesc)
        thread = _call(builder, "PyEval_SaveThread", _POINTER)
        arguments = [builder.load(place) for place in places]
        status, result = context.call_conv.call_function(builder, kernel, signature.return_type, signature.args, arguments)
        _call(builder, "PyEval_RestoreThread", _VOID, thread)
        with builder.if_then(status.is_error, likely=False):
            exception = builder.load(status.excinfoptr)
            pickled = builder.extract_value(exception, 0)
            size = builder.sext(builder.extract_value(exception, 1), _LONG)
            self._raise(builder, "PyExc_RuntimeError", _call(builder, "PyBytes_FromStringAndSize", _POINTER, pickled, size))
            builder.ret(_NULL)
        builder.ret(self._box(builder, signature.return_type, result, array_type))

    def _read_items(self, builder: Any, kinds: Sequence[Any], given: Any, array_type: Any, places: Sequence[Any]) -> Any:
        """Stores the items of the tuple `given` in `places`, and returns whether all of them have the expected types."""
        done = builder.append_basic_block()
        failures = []

        def require(condition: Any) -> None:
            following = builder.append_basic_block()
            failures.append(builder.block)
            builder.cbranch(condition, following, done)
            builder.position_at_end(following)

        require(builder.icmp_signed("==", _call(builder, "PyTuple_Size", _LONG, given), _LONG(len(kinds))))
        for at, (kind, place) in enumerate(zip(kinds, places, strict=True)):
            item = builder.load(_at_offset(builder, given, tuple.__basicsize__ + at * tuple.__itemsize__))
            require(builder.call(self._reader(kind), [item, array_type, place]))
        last = builder.block
        builder.branch(done)
        builder.position_at_end(done)
        is_read = builder.phi(_BOOL)
        is_read.add_incoming(_BOOL(1), last)
        for block in failures:
            is_read.add_incoming(_BOOL(0), block)
        return is_read

    def _reader(self, kind: Any) -> ir.Function:
        """Returns a function that stores a Python object as a value of a numba type, and returns whether it has that type."""
        if kind in self._readers:
            return self._readers[kind]
        signature = ir.FunctionType(_BOOL, [_POINTER, _POINTER, self._context.get_value_type(kind).as_pointer()])
        function = self._readers[kind] = ir.Function(self.module, signature, f"read.{len(self._readers)}")
        function.attributes.add("noinline")
        given, array_type, place = function.args
        builder = ir.IRBuilder(function.append_basic_block())
        if isinstance(kind, types.BaseTuple):
            with builder.if_then(builder.not_(_is_tuple(builder, given)), likely=False):
                builder.ret(_BOOL(0))
            places = [cgutils.gep_inbounds(builder, place, 0, at) for at in range(len(kind))]
            builder.ret(self._read_items(builder, list(kind), given, array_type, places))
        elif isinstance(kind, types.Array):
            self._read_array(builder, kind, given, array_type, place)
        else:
            builder.store(_read_scalar(builder, kind, given), place)
            builder.ret(cgutils.is_null(builder, _call(builder, "PyErr_Occurred", _POINTER)))
        return function

    def _read_array(self, builder: Any, kind: Any, given: Any, array_type: Any, place: Any) -> None:
        def require(condition: Any) -> None:
            with builder.if_then(builder.not_(condition), likely=False):
                builder.ret(_BOOL(0))

        require(builder.icmp_unsigned("==", _type_of(builder, given), array_type))
        data, ndim, shape, strides, _, descr, flags = _fields(builder, given, _ARRAY)
        *_, byte_order, _, number = _fields(builder, descr, _DTYPE)
        dtype = as_dtype(kind.dtype)
        # One type can have several numbers. For example, C's `long` and `long long` are both int64.
        numbers = sum({1 << np.dtype(code).num for code in np.typecodes["All"] if np.dtype(code) == dtype})
        needed = _INT(_LAYOUT_FLAGS[kind.layout] | _ALIGNED | (_WRITEABLE if kind.mutable else 0))
        require(builder.icmp_signed("==", ndim, _INT(kind.ndim)))
        require(builder.icmp_unsigned("==", builder.and_(flags, needed), needed))
        require(builder.icmp_unsigned("!=", byte_order, _BYTE(_SWAPPED)))
        require(builder.icmp_unsigned("<", number, _INT(_INT.width)))
        require(builder.trunc(builder.lshr(_INT(numbers), number), _BOOL))
        array = self._context.make_array(kind)(self._context, builder)
        self._context.populate_array(
            array,
            data=builder.bitcast(data, array.data.type),
            shape=[builder.load(builder.gep(shape, [_INT(axis)])) for axis in range(kind.ndim)],
            strides=[builder.load(builder.gep(strides, [_INT(axis)])) for axis in range(kind.ndim)],
            itemsize=_LONG(dtype.itemsize),
            meminfo=None,
        )
        builder.store(array._getvalue(), place)
        builder.ret(_BOOL(1))

    def _box(self, builder: Any, kind: Any, value: Any, array_type: Any) -> Any:
        """Returns a new Python object for a kernel's result, or NULL. An array is copied, and the original is released."""
        kind = types.unliteral(kind)
        if kind == types.none:
            return self._build(builder, "")
        if kind == types.boolean:
            return _call(builder, "PyBool_FromLong", _POINTER, builder.zext(value, _LONG))
        if isinstance(kind, types.Integer):
            wide = (builder.sext if kind.signed else builder.zext)(value, _LONG)
            return self._build(builder, "L" if kind.signed else "K", wide)
        if kind == types.float64:
            return self._build(builder, "d", value)
        if isinstance(kind, types.BaseTuple):
            items = [self._box(builder, item, builder.extract_value(value, at), array_type) for at, item in enumerate(kind)]
            return self._build(builder, f"({'N' * len(items)})", *items)
        if isinstance(kind, types.Array) and kind.layout == "C":
            array = self._context.make_array(kind)(self._context, builder, value)
            data = builder.bitcast(array.data, _POINTER)
            size = builder.mul(array.nitems, array.itemsize)
            copy = _call(builder, "PyByteArray_FromStringAndSize", _POINTER, data, size)
            _call(builder, "taskquorum_release", _VOID, builder.bitcast(array.meminfo, _POINTER))
            fields = self._text(f"({'L' * kind.ndim})sN"), *cgutils.unpack_tuple(builder, array.shape)
            dtype = self._text(as_dtype(kind.dtype).str)
            return _call(builder, "PyObject_CallFunction", _POINTER, array_type, *fields, dtype, copy, fixed=2)
        raise TypeError(f"a kernel that Python calls must return numbers, contiguous arrays or tuples of them, got {kind}")

    def _build(self, builder: Any, form: str, *values: Any) -> Any:
        return _call(builder, "Py_BuildValue", _POINTER, self._text(form), *values, fixed=1)

    def _raise(self, builder: Any, name: str, detail: Any) -> None:
        kind = self.module.globals.get(name) or ir.GlobalVariable(self.module, _POINTER, name)
        _call(builder, "PyErr_SetObject", _VOID, builder.load(kind), detail)
        _call(builder, "Py_DecRef", _VOID, detail)

    def _text(self, text: str) -> Any:
        return self._context.insert_const_string(self.module, text)


def _read_scalar(builder: Any, kind: Any, given: Any) -> Any:
    if kind == types.int64:
        return _call(builder, "PyLong_AsLongLong", _LONG, given)
    if kind == types.uint64:
        return _call(builder, "PyLong_AsUnsignedLongLongMask", _LONG, given)
    if kind == types.float64:
        return _call(builder, "PyFloat_AsDouble", _DOUBLE, given)
    if kind == types.boolean:
        return builder.icmp_signed(">", _call(builder, "PyObject_IsTrue", _INT, given), _INT(0))
    raise TypeError(f"a kernel that Python calls must take int, float, bool, np.uint64, arrays or tuples of them, got {kind}")


def _is_tuple(builder: Any, given: Any) -> Any:
    tuple_type = builder.module.globals.get("PyTuple_Type") or ir.GlobalVariable(builder.module, _BYTE, "PyTuple_Type")
    return cgutils.is_not_null(builder, _call(builder, "PyType_IsSubtype", _INT, _type_of(builder, given), tuple_type))


def _type_of(builder: Any, given: Any) -> Any:
    """Returns an object's type, which is the last field of its head."""
    return builder.load(_at_offset(builder, given, object.__basicsize__ - tuple.__itemsize__))


def _at_offset(builder: Any, given: Any, offset: int) -> Any:
    return builder.bitcast(builder.gep(given, [_LONG(offset)]), _POINTER.as_pointer())


def _fields(builder: Any, given: Any, layout: Any) -> list[Any]:
    """Returns the fields of a Python object that follow its head."""
    struct = builder.bitcast(given, layout.as_pointer())
    return [builder.load(cgutils.gep_inbounds(builder, struct, 0, at)) for at in range(1, len(layout.elements))]


def _call(builder: Any, name: str, returns: Any, *arguments: Any, fixed: int | None = None) -> Any:
    """Calls a C function. For a variadic function, `fixed` is the number of its named parameters."""
    signature = ir.FunctionType(returns, [argument.type for argument in arguments[:fixed]], var_arg=fixed is not None)
    return builder.call(cgutils.get_or_insert_function(builder.module, signature, name), arguments)
