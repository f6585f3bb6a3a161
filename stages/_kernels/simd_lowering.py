"""The vectors of `simd.py` as a numba type, and the LLVM instructions of their operations."""

from __future__ import annotations

import operator
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import numpy as np
from llvmlite import ir
from numba import types
from numba.core import cgutils
from numba.core.typing.templates import AbstractTemplate, infer_global
from numba.extending import lower_builtin, models, register_model

from stages._kernels import simd

__all__: list[str] = []

INT32 = ir.IntType(32)


class Vector(types.Type):
    """A number of elements of one type."""

    def __init__(self, dtype: Any, lanes: int) -> None:
        self.dtype, self.lanes = dtype, lanes
        super().__init__(f"Vector({dtype}, {lanes})")


@register_model(Vector)
class _VectorModel(models.PrimitiveModel):
    def __init__(self, known: Any, vector: Vector) -> None:
        element = known.lookup(vector.dtype).get_value_type()
        super().__init__(known, vector, ir.VectorType(element, vector.lanes))


FLOATS, SHORTS = Vector(types.float32, simd.LANES), Vector(types.int16, simd.SHORT_LANES)
LOADED = {types.float32: FLOATS, types.uint16: FLOATS, types.int16: SHORTS, types.uint8: SHORTS}


def _implements(function: Any, returns: Callable[..., Any], *forms: tuple[Any, ...]) -> Any:
    """Return a decorator that registers the code generator of a function.

    Args:
        function: What kernels call.
        returns: Maps the types of the arguments to that of the result; None if they are invalid.
        forms: Classes of the types of the arguments; any if there are none.
    """

    class Template(AbstractTemplate):
        def generic(self, given: Any, _: Any) -> Any:
            fits = (len(form) == len(given) and all(map(isinstance, given, form)) for form in forms)
            result = returns(*given) if not forms or any(fits) else None
            return None if result is None else result(*given)

    infer_global(function, types.Function(type("Template", (Template,), {"key": function})))

    def register(generate: Any) -> Any:
        for form in forms or [(types.VarArg(types.Any),)]:
            lower_builtin(function, *form)(generate)
        return generate

    return register


def _common(*given: Any) -> Vector:
    return next((one for one in given if isinstance(one, Vector)), FLOATS)


def _indices(values: Iterable[int]) -> Any:
    values = list(values)
    return ir.VectorType(INT32, len(values))(values)


def _repeated(builder: Any, value: Any, lanes: int = simd.LANES) -> Any:
    first = builder.insert_element(ir.VectorType(value.type, lanes)(None), value, INT32(0))
    return builder.shuffle_vector(first, first, _indices([0] * lanes))


def _vectors(context: Any, builder: Any, values: Any, given: Any, kind: Vector) -> list[Any]:
    """Return values of the `given` types as vectors of one kind."""
    return [
        value
        if one == kind
        else _repeated(builder, context.cast(builder, value, one, kind.dtype), kind.lanes)
        for value, one in zip(values, given, strict=True)
    ]


def _is_float(vector: Any) -> bool:
    return isinstance(vector.type.element, ir.FloatType)


def _intrinsic(builder: Any, name: str, vector: Any, result: Any, *values: Any) -> Any:
    """Call an intrinsic of LLVM, in whose name `{}` stands for the type of a vector."""
    name = name.format(f"v{vector.count}{vector.element.intrinsic_name}")
    kind = ir.FunctionType(result, [value.type for value in values])
    return builder.call(cgutils.get_or_insert_function(builder.module, kind, name), values)


# Element by element ---------------------------------------------------------------------------


def _arithmetic(name: str, builder: Any, a: Any, b: Any) -> Any:
    return getattr(builder, f"f{name}" if _is_float(a) else name)(a, b)


def _compared(sign: str, builder: Any, a: Any, b: Any) -> Any:
    return (builder.fcmp_ordered if _is_float(a) else builder.icmp_signed)(sign, a, b)


def _extreme(sign: str, builder: Any, a: Any, b: Any) -> Any:
    return builder.select(_compared(sign, builder, a, b), a, b)


def _binary(function: Any, instruction: Any, returns: Callable[..., Any] = _common) -> None:
    forms = (Vector, Vector), (Vector, types.Number), (types.Number, Vector)

    @_implements(function, returns, *forms)
    def _(context, builder, signature, values):
        given = signature.args
        return instruction(builder, *_vectors(context, builder, values, given, _common(*given)))


def _unary(function: Any, name: str) -> None:
    @_implements(function, _common, (Vector,))
    def _(context, builder, signature, values):
        return _intrinsic(builder, name, values[0].type, values[0].type, *values)


def _mask(*given: Any) -> Vector:
    return Vector(types.boolean, _common(*given).lanes)


for _name, _functions in {
    "add": (operator.add, operator.iadd),
    "sub": (operator.sub, operator.isub),
    "mul": (operator.mul, operator.imul),
    "div": (operator.truediv, operator.itruediv),
    "and_": (operator.and_, operator.iand),
}.items():
    for _function in _functions:
        _binary(_function, partial(_arithmetic, _name))
for _sign, _name in {"<": "lt", "<=": "le", ">": "gt", ">=": "ge"}.items():
    _binary(getattr(operator, _name), partial(_compared, _sign), _mask)
_binary(min, partial(_extreme, "<"))
_binary(max, partial(_extreme, ">"))
_unary(abs, "llvm.fabs.{}")
_unary(np.floor, "llvm.floor.{}")
_unary(np.sqrt, "llvm.sqrt.{}")


@_implements(simd.full, lambda value: SHORTS if value == types.int16 else FLOATS)
def _full(context, builder, signature, values):
    return _vectors(context, builder, values, signature.args, signature.return_type)[0]


@_implements(simd.ramp, lambda _: FLOATS)
def _ramp(context, builder, signature, values):
    start = _full(context, builder, signature, values)
    return builder.fadd(start, start.type([float(lane) for lane in range(simd.LANES)]))


@_implements(simd.where, lambda _, *choices: _common(*choices))
def _where(context, builder, signature, values):
    choices = _vectors(context, builder, values[1:], signature.args[1:], signature.return_type)
    return builder.select(values[0], *choices)


@_implements(simd.smallest, lambda vector: vector.dtype)
def _smallest(context, builder, signature, values):
    (vector,) = values
    kind, lanes = vector.type, vector.type.count
    if not _is_float(vector):
        return _intrinsic(builder, "llvm.vector.reduce.smin.{}", kind, kind.element, vector)
    # That for floats checks for NaN in every step.
    for bit in reversed(range(lanes.bit_length() - 1)):
        partners = _indices(lane ^ 1 << bit for lane in range(lanes))
        vector = _extreme("<", builder, vector, builder.shuffle_vector(vector, vector, partners))
    return builder.extract_element(vector, INT32(0))


# Memory ---------------------------------------------------------------------------------------


def _element(array: Any, *index: Any) -> Vector | None:
    """Return the type of the vectors of an array; None if it has none at such an index."""
    return LOADED.get(array.dtype) if array.layout == "C" and array.ndim == len(index) else None


def _row(context: Any, builder: Any, given: Any, values: Any, lanes: int) -> tuple[Any, ...]:
    """Return the type of the vector at an index, its address, and how much is left of the row."""
    array = context.make_array(given[0])(context, builder, values[0])
    pairs = zip(values[1:], given[1:], strict=True)
    index = [context.cast(builder, value, one, types.intp) for value, one in pairs]
    kind = ir.VectorType(context.get_data_type(given[0].dtype), lanes)
    first = cgutils.get_item_pointer(context, builder, given[0], array, index)
    left = builder.sub(builder.extract_value(array.shape, len(index) - 1), index[-1])
    return kind, builder.bitcast(first, kind.as_pointer()), left


def _if_whole(builder: Any, left: Any, lanes: int) -> Any:
    return builder.if_else(builder.icmp_signed(">=", left, left.type(lanes)), likely=True)


def _first_lanes(builder: Any, count: Any, lanes: int) -> Any:
    count = _repeated(builder, builder.trunc(count, INT32), lanes)
    return builder.icmp_signed("<", _indices(range(lanes)), count)


@_implements(simd.load, _element)
def _load(context, builder, signature, values):
    lanes = signature.return_type.lanes
    kind, address, left = _row(context, builder, signature.args, values, lanes)
    slot = cgutils.alloca_once(builder, kind)
    with _if_whole(builder, left, lanes) as (whole, part):
        with whole:
            builder.store(builder.load(address, align=1, typ=kind), slot)
        with part:
            masked = address, INT32(1), _first_lanes(builder, left, lanes), kind(None)
            builder.store(_intrinsic(builder, "llvm.masked.load.{}.p0", kind, kind, *masked), slot)
    convert = builder.uitofp if signature.return_type == FLOATS else builder.zext
    return convert(builder.load(slot), context.get_value_type(signature.return_type))


@_implements(simd.store, lambda _, array, *at: _element(array, *at) and types.none)
def _store(context, builder, signature, values):
    vector, lanes = values[0], signature.args[0].lanes
    kind, address, left = _row(context, builder, signature.args[1:], values[1:], lanes)
    if _is_float(vector) and vector.type != kind:
        vector = builder.fptosi(vector, ir.VectorType(INT32, lanes))
    elif _is_float(vector):
        # Otherwise a minimum with the old values becomes a masked store: 3 times as slow on AMD.
        vector = _intrinsic(builder, "llvm.arithmetic.fence.{}", kind, kind, vector)
    vector = builder.trunc(vector, kind)
    with _if_whole(builder, left, lanes) as (whole, part):
        with whole:
            builder.store(vector, address, align=1)
        with part:
            masked = vector, address, INT32(1), _first_lanes(builder, left, lanes)
            _intrinsic(builder, "llvm.masked.store.{}.p0", kind, ir.VoidType(), *masked)
    return context.get_dummy_value()


def _cell(builder: Any, position: Any, size: Any, margin: int) -> tuple[Any, Any]:
    """Split positions into pixels, at least `margin` before the last one, and the rest."""
    last = _repeated(builder, builder.sub(builder.trunc(size, INT32), INT32(1)))
    position = _extreme(">", builder, position, position.type(None))
    position = _extreme("<", builder, position, builder.sitofp(last, position.type))
    most = builder.sub(last, _indices([margin] * simd.LANES))
    pixel = _extreme("<", builder, builder.fptosi(position, last.type), most)
    return pixel, builder.fsub(position, builder.sitofp(pixel, position.type))


def _pixels(context: Any, builder: Any, signature: Any, values: Any, side: int) -> tuple[Any, ...]:
    """Return the square of pixels at each position, row by row, and where in it the position is."""
    image = context.make_array(signature.args[0])(context, builder, values[0])
    rows, columns = cgutils.unpack_tuple(builder, image.shape)
    column, across = _cell(builder, values[1], columns, side - 1)
    row, down = _cell(builder, values[2], rows, side - 1)
    at = builder.add(builder.mul(row, _repeated(builder, builder.trunc(columns, INT32))), column)
    # Pixels beside each other are read as one number. Gather instructions are no faster.
    beside, count = ir.FloatType() if side == 1 else ir.DoubleType(), side * simd.LANES
    pixels = []
    for line in range(side):
        start = builder.gep(image.data, [builder.mul(columns, columns.type(line))])
        read = ir.VectorType(beside, simd.LANES)(None)
        for lane in map(INT32, range(simd.LANES)):
            offset = builder.zext(builder.extract_element(at, lane), columns.type)
            address = builder.bitcast(builder.gep(start, [offset]), beside.as_pointer())
            read = builder.insert_element(read, builder.load(address, align=1, typ=beside), lane)
        read = builder.bitcast(read, ir.VectorType(ir.FloatType(), count))
        for first in range(side):
            pixels.append(builder.shuffle_vector(read, read, _indices(range(first, count, side))))
    return pixels, across, down


def _of_image(result: Any, image: Any, x: Any, y: Any) -> Any:
    return result if _element(image, y, x) == x == y == FLOATS else None


@_implements(simd.gather, partial(_of_image, FLOATS))
def _gather(context, builder, signature, values):
    return _pixels(context, builder, signature, values, 1)[0][0]


@_implements(simd.bilinear, partial(_of_image, types.UniTuple(FLOATS, 3)))
def _bilinear(context, builder, signature, values):
    def between(a: Any, b: Any, share: Any) -> Any:
        return builder.fadd(a, builder.fmul(share, builder.fsub(b, a)))

    (a, b, c, d), across, down = _pixels(context, builder, signature, values, 2)
    top, low = between(a, b, across), between(c, d, across)
    by_x = between(builder.fsub(b, a), builder.fsub(d, c), down)
    results = between(top, low, down), by_x, builder.fsub(low, top)
    return context.make_tuple(builder, signature.return_type, results)
