# syntax=docker/dockerfile:1.7
# reel3d for a Ray cluster. From the root of the checkout:
#
#   docker build -f docker/Dockerfile --target cpu -t reel3d:cpu .
#   docker build -f docker/Dockerfile --target gpu -t reel3d:gpu .
#
# Both have the same system, Python and packages, as the nodes of one cluster must. torch brings
# CUDA's libraries by itself (so the cpu image is no smaller for that: 5 GB); all that gpu adds is
# gsplat's kernels, compiled where the compiler is.

ARG UBUNTU=24.04
# The release of CUDA that torch in requirements.lock is built with (cuda-toolkit there).
ARG CUDA=13.2.2

FROM ubuntu:${UBUNTU} AS system
ENV DEBIAN_FRONTEND=noninteractive \
    PYTHONUNBUFFERED=1 \
    PATH=/opt/reel3d/bin:$PATH
COPY docker/debian-packages.txt /tmp/debian-packages.txt
# wget: some KubeRay operators probe with it whether a node is alive.
RUN apt-get update \
 && apt-get install -y --no-install-recommends python3 python3-venv ca-certificates wget \
    $(cat /tmp/debian-packages.txt) \
 && rm -rf /var/lib/apt/lists/*

FROM system AS packages
RUN python3 -m venv /opt/reel3d
COPY requirements.lock docker/object-stores.lock /tmp/
RUN --mount=type=cache,target=/root/.cache/pip \
    pip install --disable-pip-version-check --require-hashes \
    -r /tmp/requirements.lock -r /tmp/object-stores.lock
COPY pyproject.toml README.md LICENSE /src/
COPY pipeline /src/pipeline
COPY stages /src/stages
COPY configs /src/configs
RUN pip install --disable-pip-version-check --no-deps --no-build-isolation /src \
 && python -c "import gtsam, open3d, pycolmap, ray, torch" \
 && python -m stages._kernels \
 && reel3d --version

FROM nvidia/cuda:${CUDA}-devel-ubuntu${UBUNTU} AS kernels
RUN apt-get update \
 && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends \
    python3 python3-dev g++ \
 && rm -rf /var/lib/apt/lists/*
COPY --from=packages /opt/reel3d /opt/reel3d
ENV PATH=/opt/reel3d/bin:$PATH
# T4, A100, RTX 30, RTX 40 and L4, H100 and H200, B200, RTX 50; later ones from the last's PTX.
ARG TORCH_CUDA_ARCH_LIST="7.5;8.0;8.6;8.9;9.0;10.0;12.0+PTX"
ARG MAX_JOBS=4
RUN python -m stages.splat._gsplat_kernels /kernels

FROM system AS runtime
# Ubuntu's image has a user of number 1000 of its own.
RUN userdel --remove ubuntu 2>/dev/null || true; \
    useradd --uid 1000 --create-home reel3d \
 && install -d -o reel3d -g reel3d /runs /sources /cache
COPY --from=packages /opt/reel3d /opt/reel3d
ENV REEL3D_CACHE=/cache \
    NUMBA_CACHE_DIR=/cache/numba \
    RAY_AUTH_MODE=token \
    RAY_ENABLE_UV_RUN_RUNTIME_ENV=0 \
    RAY_USAGE_STATS_ENABLED=0 \
    RAY_worker_niceness=0
USER reel3d
WORKDIR /home/reel3d
VOLUME ["/runs", "/sources", "/cache"]
# For a container that runs the command alone; Ray's nodes have checks of their own.
HEALTHCHECK --interval=60s --timeout=20s --start-period=30s --retries=3 \
    CMD ["reel3d", "--version"]
ENTRYPOINT ["reel3d"]
CMD ["--help"]

FROM runtime AS gpu
COPY --from=kernels /kernels/csrc.so /opt/reel3d/lib/python3.12/site-packages/gsplat/csrc.so
ENV NVIDIA_VISIBLE_DEVICES=all \
    NVIDIA_DRIVER_CAPABILITIES=compute,utility

FROM runtime AS cpu
