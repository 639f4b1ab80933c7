# The image for kuberay.yaml. Build it in the root of a checkout:
#
#   docker build -t etcray:local -f actors/deploy/kuberay.Dockerfile .
ARG RAY_IMAGE=rayproject/ray:2.61.0-py311

# Ray's CPU images have no C compiler, and uncompiled etcray runs at about half the speed.
FROM ${RAY_IMAGE} AS build
RUN sudo apt-get update && sudo apt-get install -y --no-install-recommends gcc libc6-dev
# Not the whole checkout, which may hold a cluster's data and keys.
COPY --chown=ray pyproject.toml README.md /tmp/etcray/
COPY --chown=ray .build /tmp/etcray/.build
COPY --chown=ray actors /tmp/etcray/actors
COPY --chown=ray storage /tmp/etcray/storage
COPY --chown=ray benchmarks /tmp/etcray/benchmarks
RUN pip wheel --no-deps --wheel-dir /tmp/wheel /tmp/etcray

FROM ${RAY_IMAGE}
COPY --from=build --chown=ray /tmp/wheel /tmp/wheel
# etcray needs a newer protobuf than the image has; the image's other packages were not built for version 7.
RUN pip install --no-cache-dir /tmp/wheel/*.whl 'protobuf<7'
RUN python -c "from etcray_storage.support.compiled import is_compiled; assert is_compiled()"
# An older Ray does not drain its node on SIGTERM, so a deleted pod would not hand over its leadership.
RUN python -c "from ray._private.ray_constants import RAY_GRACEFUL_SHUTDOWN_DRAIN_TIMEOUT_S"
# KubeRay's probes need Ray's dashboard agent.
RUN python -c "import ray.dashboard.modules.reporter.reporter_agent"
