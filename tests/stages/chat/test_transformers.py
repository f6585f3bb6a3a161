"""A vision-language model of transformers: it answers as in the library's documented usage."""

import io
from pathlib import Path

import pytest
import torch
import transformers as tf
from PIL import Image

from pipeline.contract.chat import Prompt, find_chat
from pipeline.contract.stage import options_of
from tests.support.checkpoints import save_chat
from tests.support.motions import texture


@pytest.fixture(scope="module")
def checkpoint(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("chat")
    save_chat(folder)
    return folder


def picture(seed: int) -> bytes:
    out = io.BytesIO()
    Image.fromarray(texture(24, 32, seed=seed)).save(out, "PNG")
    return out.getvalue()


def answer(checkpoint: Path, prompt: Prompt) -> str:
    options = options_of("chat", "transformers")(checkpoint=str(checkpoint), most_tokens=16)
    return find_chat("transformers")(options).answer(prompt)


def documented(checkpoint: Path, prompt: Prompt) -> str:
    """The loop of the model card of SmolVLM2, which also returns the prompt."""
    processor = tf.AutoProcessor.from_pretrained(checkpoint)
    network = tf.AutoModelForImageTextToText.from_pretrained(checkpoint)
    content = []
    for caption, image in prompt.pictures:
        content.append({"type": "text", "text": caption})
        content.append({"type": "image", "image": Image.open(io.BytesIO(image))})
    content.append({"type": "text", "text": f"{prompt.system}\n\n{prompt.text}"})
    inputs = processor.apply_chat_template(
        [{"role": "user", "content": content}],
        add_generation_prompt=True,
        tokenize=True,
        return_dict=True,
        return_tensors="pt",
    )
    with torch.inference_mode():
        made = network.generate(**inputs, do_sample=False, max_new_tokens=16)
    asked, all_of_it = processor.batch_decode(
        [inputs["input_ids"][0], made[0]], skip_special_tokens=True
    )
    assert all_of_it.startswith(asked)
    return all_of_it.removeprefix(asked).strip()


@pytest.mark.slow
def test_answers_equal_the_documented_usage(checkpoint: Path) -> None:
    answers = set()
    for seeds in ((), (1,), (2,), (1, 2), (2, 1)):
        pictures = tuple((f"photo {n}", picture(seed)) for n, seed in enumerate(seeds))
        prompt = Prompt(system="a person cooks", text="the dog runs", pictures=pictures)
        found = answer(checkpoint, prompt)
        assert found == documented(checkpoint, prompt)
        answers.add(found)
    assert len(answers) == 5, "each picture, and their order, must count"
