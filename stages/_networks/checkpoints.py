"""Networks from transformers: selected by a checkpoint's configuration, loaded only if complete.

The class comes from transformers' Auto classes and the preprocessing from the checkpoint's own
processor, so that a network never receives images prepared for another one. Code that comes with a
checkpoint is never run.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from importlib.util import find_spec
from typing import Any, Literal

from pydantic import Field

from pipeline.contract import Options, Resources
from pipeline.errors import UsageError, require
from pipeline.weights import Checkpoint, Weights, list_faults, one_line, read_tensors
from stages._networks.inference import fold, pack

__all__ = [
    "LearnedOptions",
    "check_device",
    "check_finite",
    "check_task",
    "configuration",
    "device_of",
    "load",
    "processor",
    "resources_of",
]

TRAINING_ONLY = "num_batches_tracked"
"""Counter of batch normalization, which inference does not need; frozen layers have none."""


class LearnedOptions(Options):
    """Options of every stage with a network from transformers."""

    device: Literal["auto", "cpu", "cuda"] = Field("auto", description="auto: a GPU where one is")
    precision: Literal["float32", "float16", "bfloat16"] = Field(
        "float32", description="of the network, on a GPU"
    )
    batch: int = Field(
        0, ge=0, le=256, description="inputs at a time; 0: 8 on a GPU, 1 a thread on a CPU"
    )
    gpus: float = Field(0.25, gt=0, le=1, description="share of a GPU that one worker takes")
    compiled: bool = Field(False, description="torch.compile: slow to begin with, faster after it")


def device_of(wanted: str) -> str:
    """Return the device of a network, named as in torch: `auto` is a GPU if there is one."""
    if wanted != "auto":
        return wanted
    import torch

    return "cuda" if torch.cuda.is_available() else "cpu"


def resources_of(options: LearnedOptions, nbytes: int) -> Resources:
    """Return the resources that a worker needs for weights of `nbytes` bytes."""
    if device_of(options.device) == "cuda":
        return Resources(cpus=1, gpus=options.gpus, memory_bytes=2_000_000_000)
    return Resources(cpus=1, memory_bytes=500_000_000 + 3 * nbytes)


def check_device(step: str, device: str, precision: str) -> None:
    """Check that a device exists and supports a precision.

    Raises:
        UsageError: There is no such device, or it does not support the precision.
    """
    import torch

    if device == "cuda" and not torch.cuda.is_available():
        raise UsageError(f"{step}.device=cuda: there is no CUDA device; take cpu or auto")
    if precision != "float32" and device == "cpu":
        raise UsageError(f"{step}.precision={precision} needs a GPU; on the CPU it is float32")


def check_finite(network: Any, weights: Weights) -> None:
    """Check that all weights are finite: otherwise a network detects nothing, without an error.

    Raises:
        UsageError: Some tensors contain NaN or infinity.
    """
    import torch

    wrong = [n for n, t in network.state_dict().items() if not torch.isfinite(t).all()]
    if wrong:
        raise UsageError(
            f"{weights.id} holds values that are not finite ({list_faults({'spoilt': wrong})}); "
            "fetch or save it again"
        )


def configuration(weights: Checkpoint) -> dict[str, Any]:
    """Return the contents of `config.json`.

    Raises:
        UsageError: The file cannot be read or is not a configuration of transformers.
    """
    path = weights.path / "config.json"
    try:
        read = json.loads(path.read_text())
    except (OSError, ValueError) as error:
        raise UsageError(f"{path} cannot be read: {one_line(error)}; fetch it again") from None
    if not isinstance(read, dict) or not isinstance(read.get("model_type"), str):
        raise UsageError(f"{path} names no model_type; it is no checkpoint of transformers")
    return read


def check_task(auto: str, weights: Checkpoint, task: str, kinds: tuple[str, ...] = ()) -> None:
    """Reject a checkpoint saved for another task: its head would be initialized randomly.

    Args:
        auto: Auto class of transformers for the task.
        weights: Checkpoint on this machine.
        task: Name of the task, for the message.
        kinds: Accepted model types, if the Auto class covers more than the task.

    Raises:
        UsageError: The checkpoint is for another task, or its backbone needs a missing library.
    """
    # Names only: the mapping itself would import every network.
    by_type: Mapping[str, Any] = getattr(_transformers(), auto)._model_mapping._model_mapping
    config = configuration(weights)
    kind, saved = config["model_type"], config.get("architectures") or []
    allowed = kinds or tuple(sorted(by_type))
    if kind not in allowed:
        raise UsageError(
            f"{weights.id} is a {kind}, which is not for {task}; allowed are {', '.join(allowed)}"
        )
    fitting = by_type[kind]
    names = list(fitting) if isinstance(fitting, list | tuple) else [fitting]
    if saved and not set(saved) & set(names):
        raise UsageError(
            f"{weights.id} was saved as {', '.join(map(str, saved))}, which is not for {task}: it "
            f"must be {' or '.join(names)}"
        )
    if _has_timm_backbone(config) and find_spec("timm") is None:
        raise UsageError(f"{weights.id} has a backbone of timm; install it: pip install timm")


def _has_timm_backbone(config: Mapping[str, Any]) -> bool:
    """Return whether a configuration describes one, or names one as older checkpoints do."""
    described, named = config.get("backbone_config"), config.get("backbone")
    if isinstance(described, dict):
        return described.get("model_type") == "timm_backbone"
    # Names on the hub have a slash.
    return isinstance(named, str) and "/" not in named


def load(
    auto: str,
    weights: Checkpoint,
    options: LearnedOptions,
    *,
    step: str,
    task: str,
    kinds: tuple[str, ...] = (),
    threads: int = 1,
    busy: str = "",
) -> Any:
    """Return the network of a checkpoint, ready for inference on its device.

    Args:
        auto: Auto class of transformers, such as `AutoModelForDepthEstimation`.
        weights: Checkpoint on this machine.
        options: Options of the stage.
        step: Name of the stage, for messages.
        task: Task of the network, for messages, such as `depth estimation`.
        kinds: As for `check_task`.
        threads: Number of torch threads on a CPU. More than one changes the last bits of some
            convolutions, and results must not depend on it; pure transformers are not affected.
        busy: Submodule to compile, if inference does not call the network's own `forward`.

    Raises:
        UsageError: The checkpoint is for another task, damaged or incomplete, or there is no such
            device.
    """
    transformers = _transformers()
    import torch

    device = device_of(options.device)
    check_device(step, device, options.precision)
    check_task(auto, weights, task, kinds)
    if any(file.suffix == ".bin" for file in weights.files):
        for file in weights.files:
            read_tensors(file)
    try:
        network, loading_info = getattr(transformers, auto).from_pretrained(
            str(weights.path),
            local_files_only=True,
            trust_remote_code=False,
            ignore_mismatched_sizes=True,
            output_loading_info=True,
            dtype=getattr(torch, options.precision),
        )
    except ImportError as error:
        raise UsageError(f"{weights.id} needs another library: {_missing(error)}") from None
    except Exception as error:
        raise UsageError(
            f"{weights.id} cannot be read ({one_line(error)}); it may be damaged or truncated: "
            "fetch or save it again"
        ) from None
    _check_complete(loading_info, weights, type(network).__name__)
    network = network.eval().requires_grad_(False).to(device)
    fold(network)
    if device == "cpu":
        torch.set_num_threads(threads)
    if options.compiled:
        network.get_submodule(busy).compile()
    elif device == "cpu":
        pack(network)
    return network


def processor(auto: str, weights: Checkpoint, **options: Any) -> Any:
    """Return the preprocessor of a checkpoint, as configured there.

    Args:
        auto: Auto class of transformers, such as `AutoVideoProcessor`.
        weights: Checkpoint on this machine.
        options: Arguments for `from_pretrained`.

    Raises:
        UsageError: The checkpoint has no valid preprocessor configuration.
    """
    try:
        return getattr(_transformers(), auto).from_pretrained(
            str(weights.path), local_files_only=True, trust_remote_code=False, **options
        )
    except ImportError as error:
        raise UsageError(f"{weights.id} needs another package: {_missing(error)}") from None
    except Exception as error:
        raise UsageError(
            f"{weights.id} does not say how its input is prepared ({one_line(error)}); it needs "
            "the preprocessor_config.json (and tokenizer) that belong to it"
        ) from None


def _missing(error: ImportError) -> str:
    """Return what transformers says of a library and its installation, without its last advice."""
    return one_line(error).partition(" Please note")[0]


def _transformers() -> Any:
    transformers = require("transformers")
    transformers.logging.set_verbosity_error()
    transformers.logging.disable_progress_bar()
    return transformers


def _check_complete(loading_info: Mapping[str, Any], weights: Checkpoint, name: str) -> None:
    extra = [
        key for key in loading_info.get("unexpected_keys") or () if not key.endswith(TRAINING_ONLY)
    ]
    faults = {
        "missing": sorted(loading_info.get("missing_keys") or ()),
        "of another shape": sorted(key[0] for key in loading_info.get("mismatched_keys") or ()),
        "not part of it": sorted(extra),
    }
    found = list_faults(faults)
    if found:
        raise UsageError(
            f"{weights.id} does not hold the weights of {name}: {found}; fetch or save it again"
        )
