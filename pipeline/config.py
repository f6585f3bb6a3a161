"""Resolves a preset or file and command-line overrides to a typed, validated configuration.

A configuration specifies the model of every step and its options::

    depth: {model: multiview, neighbors: 4}
        export: {points: {}, mesh: {}}     # several at once: one entry per format
    run: {seed: 0}

The same on the command line is `depth.neighbors=4`; `depth.model=none` leaves a step out, and
`export.mesh=none` or `export.flo=on` removes or adds a format.
"""

from __future__ import annotations

import inspect
import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from importlib import resources
from pathlib import Path
from typing import Any, NamedTuple, Self, TypeVar

import yaml
from pydantic import Field, ValidationError

from pipeline import renamed
from pipeline.chain import EXPORT, ORDER, Choice
from pipeline.contract import Options
from pipeline.contract.stage import find, models, options_of
from pipeline.errors import (
    UsageError,
    did_you_mean,
)
from pipeline.machine import cpu_count
from pipeline.sources import IMAGE_SUFFIXES, is_camera

__all__ = [
    "ConfigFile",
    "RunConfig",
    "RunOptions",
    "alone",
    "exporters",
    "is_override",
    "load",
    "presets",
    "usual_preset",
]

LARGEST_FILE_BYTES = 1 << 20

OFF = ("none", False)
"""Values that disable a format; YAML reads `off` as False."""

Tree = dict[str, Any]
AnyOptions = TypeVar("AnyOptions", bound=Options)


class ConfigFile(NamedTuple):
    """A YAML file as it was read, for runs that begin when it may be gone."""

    path: str
    text: str

    @classmethod
    def read(cls, path: Path) -> Self:
        """Read a file.

        Raises:
            UsageError: It is missing, too large, or not text.
        """
        try:
            if path.stat().st_size > LARGEST_FILE_BYTES:
                raise UsageError(f"{path} is larger than 1 MiB: not a reel3d configuration")
            text = path.read_text(encoding="utf-8")
        except FileNotFoundError:
            raise UsageError(f"there is no configuration file {path}") from None
        except (OSError, UnicodeDecodeError) as error:
            raise UsageError(f"{path} cannot be read as a configuration: {error}") from None
        return cls(str(path), text)


class RunOptions(Options):
    """Options of the whole run."""

    seed: int = Field(0, ge=0, description="every random choice derives from it")
    threads: int = Field(
        default_factory=cpu_count, ge=1, le=1024, description="threads a stage may use"
    )
    prefetch: int = Field(2, ge=1, le=64, description="clips that may wait between two stages")
    deadline_s: float = Field(
        300.0,
        gt=0,
        le=86_400,
        description="a clip that keeps a worker for longer has hung (cluster)",
    )
    attempts: int = Field(
        3,
        ge=1,
        le=100,
        description="workers that one clip may end before it is given up (cluster); processes that "
        "may die in a row while they read a camera",
    )
    budget_mb: int | None = Field(
        None, ge=16, description="bytes of clips under way; a share of the object store (cluster)"
    )


@dataclass(frozen=True)
class RunConfig:
    """A resolved configuration."""

    preset: str
    run: RunOptions
    choices: tuple[Choice, ...]

    @property
    def live(self) -> bool:
        """Whether the source is read as it comes: a camera, or a file that is played as one."""
        return any(find(one.step, one.model).live for one in self.choices if one.step == "decode")

    def as_tree(self) -> Tree:
        """Return plain values; saved as YAML, they reproduce the run with `--config`."""
        tree: Tree = {"run": self.run.model_dump(mode="json")}
        for choice in self.choices:
            values = choice.options.model_dump(mode="json")
            if choice.step == EXPORT:
                tree.setdefault(EXPORT, {})[choice.model] = values
            else:
                tree[choice.step] = {"model": choice.model, **values}
        return tree


def usual_preset(uris: Iterable[str]) -> str:
    """Return the preset of a job that names none: cameras need one whose memory stays flat."""
    return "live" if all(map(is_camera, uris)) else "default"


def presets() -> dict[str, Path]:
    """Return the presets included in reel3d, by name."""
    packaged = Path(str(resources.files("pipeline"))) / "presets"
    folder = packaged if packaged.is_dir() else Path(__file__).parent.parent / "configs"
    return {path.stem: path for path in sorted(folder.glob("*.yaml"))}


def is_override(word: str) -> bool:
    """Return whether an argument is an override `step.option=value` and not a source."""
    match = re.match(r"([a-z_]+)((\.[A-Za-z_0-9]+)*)=", word)
    if match is None or os.path.lexists(word):
        return False
    # `flow=dis` is a typo, not a file: it is rejected with a hint on the syntax of options.
    return bool(match[2]) or match[1] in ("run", *ORDER, *renamed.STEPS)


def load(
    *,
    preset: str = "default",
    file: Path | ConfigFile | None = None,
    overrides: Iterable[str] = (),
    options: Mapping[str, Any] | None = None,
    uri: str,
) -> RunConfig:
    """Resolve the configuration of one source.

    Args:
        preset: Name of a preset; ignored if `file` is given.
        file: A YAML file; it may build on a preset with `extends: NAME`.
        overrides: Overrides such as `depth.neighbors=4`; later ones win.
        options: Options by step, such as `{"depth": {"neighbors": 4}}`; they win over `overrides`.
        uri: The source, which determines the model for `decode: {model: auto}`.

    Raises:
        UsageError: A preset, step, model, option or value is invalid.
    """
    if file is not None:
        file = file if isinstance(file, ConfigFile) else ConfigFile.read(file)
        tree, name = _parse(file), Path(file.path).name
    else:
        known = presets()
        if preset not in known:
            raise UsageError(
                f"there is no preset '{preset}'; there are {', '.join(known)}"
                + did_you_mean(preset, known)
                + "; --config takes a file"
            )
        tree, name = _parse(ConfigFile.read(known[preset])), preset
    for word in _models_first(overrides):
        _override(tree, word)
    for step, section in (options or {}).items():
        _check_step(step)
        _merge_into(tree, {step: _plain(_switched(section) if step == EXPORT else section)})
    return _resolve(tree, name, uri)


def exporters(
    formats: Iterable[str],
    overrides: Iterable[str] = (),
    options: Mapping[str, Mapping[str, Any]] | None = None,
) -> tuple[Choice, ...]:
    """Resolve exporters alone.

    Args:
        formats: Names, such as `spz`.
        overrides: Options, such as `export.spz.sh1_bits=8`.
        options: Options by format, such as `{"spz": {"sh1_bits": 8}}`; they win over `overrides`.

    Raises:
        UsageError: A format, option or value is invalid.
    """
    tree: Tree = {EXPORT: {}}
    for name in formats:
        _merge_into(tree, {EXPORT: {name: {}}})
    for word in overrides:
        if not word.startswith(f"{EXPORT}."):
            raise UsageError(f"{word}: only options of formats apply here: export.FORMAT.OPTION=…")
        _override(tree, word)
    _merge_into(tree, {EXPORT: _plain(options or {})})
    return _resolve(tree, EXPORT, uri="").choices


def alone(step: str, model: str, overrides: Iterable[str]) -> Choice:
    """Resolve a model that is not part of the chain, such as one that answers questions.

    Args:
        step: Its folder, such as `chat`.
        model: The model, unless an override names another one.
        overrides: Options, such as `chat.checkpoint=…`.

    Raises:
        UsageError: A model, option or value is invalid.
    """
    values: Tree = {}
    for word in overrides:
        path, equals, text = word.partition("=")
        given, _, option = path.partition(".")
        if given != step or not equals or not option:
            raise UsageError(f"{word}: only options of {step} apply here: {step}.OPTION=value")
        values[option] = _yaml(text, f"the value of {path}")
    return _choice(step, str(values.pop("model", model)), values)


class _Loader(yaml.SafeLoader):
    """Safe YAML that rejects duplicate keys, which plain YAML would drop silently."""

    def construct_mapping(self, node: yaml.MappingNode, deep: bool = False) -> dict[Any, Any]:
        seen: set[Any] = set()
        for key_node, _ in node.value:
            if isinstance(key_node, yaml.ScalarNode):
                if key_node.value in seen:
                    raise yaml.constructor.ConstructorError(
                        None, None, f"'{key_node.value}' is given twice", key_node.start_mark
                    )
                seen.add(key_node.value)
        return super().construct_mapping(node, deep)


def _yaml(text: str, where: str) -> Any:
    try:
        # _Loader derives from SafeLoader, so it only creates plain values.
        return yaml.load(text, Loader=_Loader)
    except (yaml.YAMLError, RecursionError, ValueError) as error:
        why = " ".join(str(error).split()) or "nested too deeply"
        raise UsageError(f"{where} is not valid YAML: {why}") from None


def _parse(file: ConfigFile) -> Tree:
    path, text = file
    tree = _yaml(text, path)
    if not isinstance(tree, dict) or not all(isinstance(key, str) for key in tree):
        raise UsageError(f"{path} must map steps to options, such as 'depth: {{model: multiview}}'")
    base = tree.pop("extends", None)
    if base is None:
        return tree
    if base not in presets():
        raise UsageError(
            f"{path}: extends must name a preset, got '{base}'; there are {', '.join(presets())}"
        )
    return _merge(_parse(ConfigFile.read(presets()[base])), tree)


def _merge(base: Tree, top: Tree) -> Tree:
    merged = dict(base)
    for key, value in top.items():
        below = merged.get(key)
        if not (isinstance(below, dict) and isinstance(value, dict)):
            merged[key] = value
        elif "model" in value and below.get("model") not in (value["model"], "auto"):
            merged[key] = {**_shared_options(key, below, value["model"]), **value}
        else:
            merged[key] = _merge(below, value)
    return merged


def _shared_options(step: str, section: Tree, model: Any) -> Tree:
    """Return the options of a section that hold for another model too.

    These are the ones that both inherit from the same class: their meaning and default are equal.
    """
    names = [name for name in section if name != "model"]
    pair = str(section.get("model")), str(model)
    if not names or step not in ORDER or not all(one in list(models(step)) for one in pair):
        return {}
    old, new = (options_of(step, one) for one in pair)
    shared = (name for name in names if _declaring(old, name) is _declaring(new, name) is not None)
    return {name: section[name] for name in shared}


def _declaring(options: type[Options], name: str) -> type | None:
    return next((base for base in options.__mro__ if name in inspect.get_annotations(base)), None)


def _models_first(words: Iterable[str]) -> list[str]:
    """Move the first choice of each model to the front: it would discard options before it."""
    first: dict[str, str] = {}
    others: list[str] = []
    for word in words:
        path = word.partition("=")[0]
        if path.split(".")[1:] == ["model"] and path not in first:
            first[path] = word
        else:
            others.append(word)
    return [*first.values(), *others]


def _override(tree: Tree, word: str) -> None:
    path, _, text = word.partition("=")
    step, *keys = path.split(".")
    _check_step(step)
    value = _yaml(text, f"the value of {path}")
    if step == EXPORT and len(keys) == 1:
        if value is not True and value not in OFF:
            raise UsageError(f"{word}: a format is switched with =on or =none")
        _merge_into(tree, {EXPORT: {keys[0]: {} if value is True else "none"}})
        return
    if len(keys) != (2 if step == EXPORT else 1):
        want = "export.<format>.<option>" if step == EXPORT else f"{step}.<option>"
        raise UsageError(f"{word}: an option is written {want}=value")
    leaf: Any = value
    for key in reversed(keys):
        leaf = {key: leaf}
    _merge_into(tree, {step: leaf})


def _merge_into(tree: Tree, top: Tree) -> None:
    merged = _merge(tree, top)
    tree.clear()
    tree.update(merged)


def _switched(section: Any) -> Any:
    """Return the formats of `export`, with True and False converted as in a file."""
    if not isinstance(section, Mapping):
        return section
    for name, value in section.items():
        if value is None:
            raise UsageError(f"export.{name} = None is not allowed; it should be True or False")
    return {name: {} if value is True else value for name, value in section.items()}


def _plain(value: Any) -> Any:
    """Convert Python values to their YAML form: paths to text, mappings to dicts."""
    if isinstance(value, os.PathLike):
        return os.fspath(value)
    if isinstance(value, Mapping):
        return {str(key): _plain(inner) for key, inner in value.items()}
    return value


def _check_step(step: str) -> None:
    renamed.check_step(step)
    known = ("run", *ORDER)
    if step not in known:
        raise UsageError(
            f"there is no step '{step}'; the steps are {', '.join(known)}"
            + did_you_mean(step, known)
        )


def _resolve(tree: Tree, name: str, uri: str) -> RunConfig:
    for step in tree:
        _check_step(step)
    choices: list[Choice] = []
    for step in ORDER:
        section: Any = tree.get(step)
        if section is None:
            continue
        if not isinstance(section, Mapping):
            raise UsageError(f"{step} must hold options, got {section!r}; such as {step}.model=…")
        if step == EXPORT:
            for model, values in section.items():
                if values in OFF:
                    continue
                choices.append(_choice(step, str(model), {} if values is None else values))
            continue
        values = dict(section)
        model = values.pop("model", None)
        if model is None:
            raise UsageError(f"{step} has no model; set {step}.model to {', '.join(models(step))}")
        if model == "none":
            continue
        if step == "decode" and model == "auto":
            model = _decoder(uri)
        choices.append(_choice(step, str(model), values))
    run = _validated(RunOptions, tree.get("run") or {}, "run")
    config = RunConfig(preset=name, run=run, choices=tuple(choices))
    for choice in choices if config.live else ():
        if needed := find(choice.step, choice.model).needs_given:
            raise UsageError(
                f"{choice.name} needs {needed} from the source, and a camera only gives images; "
                f"choose another {choice.step}.model"
            )
    return config


def _decoder(uri: str) -> str:
    """Resolve `auto`: `camera` for a camera, `images` for a folder, a pattern or an image."""
    if is_camera(uri):
        return "camera"
    if "://" in uri:
        return "pyav"
    path = Path(uri)
    pattern = bool(re.search(r"[*?\[]", uri)) and not os.path.lexists(uri)
    return "images" if pattern or path.is_dir() or path.suffix.lower() in IMAGE_SUFFIXES else "pyav"


def _choice(step: str, model: str, values: Any) -> Choice:
    renamed.check_model(step, model)
    config = options_of(step, model)
    where = f"{step}.{model}" if step == EXPORT else step
    if not isinstance(values, Mapping):
        raise UsageError(f"{where} must hold options, got {values!r}")
    for option in values:
        renamed.check_option(step, str(option))
    return Choice(step, model, _validated(config, values, where))


def _validated(config: type[AnyOptions], values: Mapping[str, Any], where: str) -> AnyOptions:
    try:
        return config.model_validate(dict(values))
    except ValidationError as error:
        first = error.errors()[0]
        option = ".".join(str(part) for part in first["loc"])
        if first["type"] == "extra_forbidden":
            model = () if where.startswith(("run", EXPORT)) else ("model",)
            known = (*model, *config.model_fields)
            raise UsageError(
                f"{where} has no option '{option}'; it has {', '.join(known) or 'none'}"
                + did_you_mean(option, known)
            ) from None
        message = first["msg"].removeprefix("Input should be ").removeprefix("Value error, ")
        if not option:
            raise UsageError(f"{where}: {message}") from None
        got = f"{where}.{option} = {first['input']!r}"
        raise UsageError(f"{got} is not allowed; it should be {message}") from None


HEAD_DEADLINE_S = 120.0
"""Time without a response after which the decoder counts as hung."""
BEHIND_S = 5.0
"""Time for one state of a camera's place, while the next waits, from which a warning is logged."""
BEHIND_WARNING = (
    f"the place is more than {BEHIND_S:g} s behind the camera; it catches up when the camera moves "
    "more slowly or rests; more cores or a lower decode.max_side help"
)
SPLAT_PATIENCE_S = 10.0
"""Time that the finished place of a camera waits for the splats of an earlier state. They train
only on idle cores, and would take many minutes while other programs leave none."""
