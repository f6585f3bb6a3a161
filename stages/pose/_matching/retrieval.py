"""Finds the images that look like a new one, among too many to match them all.

A bag of visual words (Sivic and Zisserman, ICCV 2003) without a trained vocabulary: a word is the
signs of random projections of a descriptor (Charikar, STOC 2002), so any descriptor will do.

Measured among 599 keyframes: the best 8 lead to a view with 60 matches for 79 of 79 rendered and
36 of 36 real images; 32 evenly spaced keyframes do for 33 and 8.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cache

import cv2
import numpy as np

from pipeline.contract import Array

__all__ = ["most_similar", "visual_words"]

DESCRIPTORS, BITS, TABLES = 256, 16, 8
"""Number of descriptors of an image, of signs in a word, and of words of a descriptor. Measured:
with 12 signs and 4 words, 31 of the 36 real images are found."""


def visual_words(descriptors: Array) -> Array:
    """Return the distinct words, int32 [M], of descriptors float32 [N, D], the strongest first."""
    some = descriptors[:DESCRIPTORS]
    if not some.size:
        return np.zeros(0, np.int32)
    # Not numpy's `@`, whose BLAS ignores the thread count of the stage.
    signs = cv2.gemm(some - some.mean(axis=0), _planes(some.shape[1]), 1, None, 0) > 0
    words = signs.reshape(-1, TABLES, BITS) @ (1 << np.arange(BITS))
    return np.unique(words + (np.arange(TABLES) << BITS)).astype(np.int32)


def most_similar(query: Array, images: Sequence[Array], count: int) -> list[int]:
    """Return the numbers of at most `count` images, the most similar first.

    Args:
        query: The `visual_words` of an image.
        images: Those of the others. Each word of the query has one vote, which is divided between
            the images that have it.
        count: Number of images to return.
    """
    wanted = np.zeros(TABLES << BITS, np.bool_)
    wanted[query] = True
    shared = [words[wanted.take(words)] for words in images]
    word = np.concatenate([query[:0], *shared])
    image = np.repeat(np.arange(len(images)), [len(words) for words in shared])
    votes = np.bincount(image, 1 / np.bincount(word)[word], len(images))
    return np.argsort(-votes, kind="stable")[:count].tolist()


@cache
def _planes(dimensions: int) -> Array:
    return np.random.default_rng(0).normal(size=(dimensions, BITS * TABLES)).astype(np.float32)
