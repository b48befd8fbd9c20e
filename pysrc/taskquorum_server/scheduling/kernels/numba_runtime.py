"""Implements the few functions of numba's C runtime that compiled kernels call, so that the kernels run without numba.

Most of them allocate and free memory. numba's reference counting, which is compiled into the kernels, expects each block to
start with the fields of its `MemInfo` structure. An array that a kernel allocates never leaves the calling thread.
"""

import ctypes
from collections.abc import Iterable
from typing import Final

SOURCE: Final = """
; The fields are the reference count, a destructor for the data or null, the data if it has its own allocation or null, the data,
; and its size. numba's code reads only the reference count, the data and the size.
%MemInfo = type { i64, ptr, ptr, ptr, i64 }

declare ptr @malloc(i64)
declare ptr @realloc(ptr, i64)
declare void @free(ptr)

define ptr @NRT_Allocate(i64 %size) {
  %data = call ptr @malloc(i64 %size)
  ret ptr %data
}

define void @NRT_Free(ptr %data) {
  call void @free(ptr %data)
  ret void
}

define ptr @NRT_MemInfo_alloc(i64 %size) {
  %info = call ptr @NRT_MemInfo_alloc_aligned(i64 %size, i32 16)
  ret ptr %info
}

define ptr @NRT_MemInfo_alloc_aligned(i64 %size, i32 %alignment) {
  %align = zext i32 %alignment to i64
  %header = ptrtoint ptr getelementptr (%MemInfo, ptr null, i32 1) to i64
  %extra = add i64 %header, %align
  %total = add i64 %size, %extra
  %info = call ptr @malloc(i64 %total)
  %failed = icmp eq ptr %info, null
  br i1 %failed, label %done, label %fill
fill:
  %start = ptrtoint ptr %info to i64
  %latest = add i64 %start, %extra
  %excess = urem i64 %latest, %align
  %offset = sub i64 %extra, %excess
  %data = getelementptr i8, ptr %info, i64 %offset
  %with_data = insertvalue %MemInfo { i64 1, ptr null, ptr null, ptr null, i64 0 }, ptr %data, 3
  %with_size = insertvalue %MemInfo %with_data, i64 %size, 4
  store %MemInfo %with_size, ptr %info
  br label %done
done:
  ret ptr %info
}

; Allocates a block that can grow. numba uses it for the lists from which it builds error messages.
define ptr @NRT_MemInfo_new_varsize_dtor(i64 %size, ptr %destructor) {
  %info = call ptr @NRT_MemInfo_alloc(i64 0)
  %failed = icmp eq ptr %info, null
  br i1 %failed, label %fail, label %grow
grow:
  %data = call ptr @NRT_MemInfo_varsize_realloc(ptr %info, i64 %size)
  %has_data = icmp ne ptr %data, null
  br i1 %has_data, label %done, label %fail
done:
  %field = getelementptr %MemInfo, ptr %info, i32 0, i32 1
  store ptr %destructor, ptr %field
  ret ptr %info
fail:
  call void @free(ptr %info)
  ret ptr null
}

define ptr @NRT_MemInfo_varsize_realloc(ptr %info, i64 %size) {
  %before = load %MemInfo, ptr %info
  %old = extractvalue %MemInfo %before, 2
  %data = call ptr @realloc(ptr %old, i64 %size)
  %failed = icmp eq ptr %data, null
  br i1 %failed, label %done, label %fill
fill:
  %with_owned = insertvalue %MemInfo %before, ptr %data, 2
  %with_data = insertvalue %MemInfo %with_owned, ptr %data, 3
  %with_size = insertvalue %MemInfo %with_data, i64 %size, 4
  store %MemInfo %with_size, ptr %info
  br label %done
done:
  ret ptr %data
}

define void @NRT_MemInfo_call_dtor(ptr %info) {
  %fields = load %MemInfo, ptr %info
  %destructor = extractvalue %MemInfo %fields, 1
  %owned = extractvalue %MemInfo %fields, 2
  %has_destructor = icmp ne ptr %destructor, null
  br i1 %has_destructor, label %destroy, label %release
destroy:
  call void %destructor(ptr %owned)
  br label %release
release:
  call void @free(ptr %owned)
  call void @free(ptr %info)
  ret void
}

; Drops an entry point's reference to a returned array. The pointer is null if the array came from Python.
define void @taskquorum_release(ptr %info) {
  %borrowed = icmp eq ptr %info, null
  br i1 %borrowed, label %done, label %owned
owned:
  %before = load i64, ptr %info
  %after = sub i64 %before, 1
  store i64 %after, ptr %info
  %unused = icmp eq i64 %after, 0
  br i1 %unused, label %release, label %done
release:
  call void @NRT_MemInfo_call_dtor(ptr %info)
  br label %done
done:
  ret void
}

; Supports only the reshape that numba's `max` and `min` need, from no dimensions to one. Any other makes the kernel raise.
define i32 @numba_attempt_nocopy_reshape(
  i64 %ndim, ptr %shape, ptr %strides, i64 %new_ndim, ptr %new_shape, ptr %new_strides, i64 %itemsize, i32 %is_fortran
) {
  %from_none = icmp eq i64 %ndim, 0
  %to_one = icmp eq i64 %new_ndim, 1
  %supported = and i1 %from_none, %to_one
  br i1 %supported, label %check, label %refuse
check:
  %length = load i64, ptr %new_shape
  %fits = icmp eq i64 %length, 1
  br i1 %fits, label %reshape, label %refuse
reshape:
  store i64 %itemsize, ptr %new_strides
  ret i32 1
refuse:
  ret i32 0
}
"""


def check_complete(needed: Iterable[str]) -> None:
    """Raises LookupError if compiled code needs a symbol that neither LLVM, Python nor the C library provides."""
    process = ctypes.CDLL(None)
    if missing := sorted(name for name in needed if not name.startswith("llvm.") and not hasattr(process, name)):
        raise LookupError(f"the kernels need functions of numba's runtime that numba_runtime.py lacks: {', '.join(missing)}")
