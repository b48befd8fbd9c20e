# A node, an agent or the command line: `docker run task-coordinator --help`. docs/deploy.md says how to run it.
#
# docker/build.sh makes the context, for a build may reach no package index: `wheelhouse/` has the dependencies that
# `requirements/` locks, `dist/` our wheel. Ours comes last, for it changes most.
ARG BASE=python:3.11-slim-bookworm

FROM ${BASE} AS environment
# Symbols for debuggers are a tenth of the environment. The base that docker/base.sh makes has `strip` already.
RUN command -v strip || { apt-get update && apt-get install --yes --no-install-recommends binutils; }
COPY requirements /build/requirements
COPY wheelhouse /build/wheelhouse
# numpy.libs is left as it is: what was patched after it was linked does not bear being stripped.
RUN python3 -m venv /opt/taskquorum \
    && /opt/taskquorum/bin/pip install --no-compile --no-index --find-links /build/wheelhouse -r /build/requirements/image.txt \
    && find /opt/taskquorum/lib -name '*.so' -not -path '*/numpy*' -exec strip --strip-unneeded {} + \
    && find /opt/taskquorum/lib -type d -name tests -prune -exec rm -rf {} +
COPY dist /build/dist
# The placement kernels are compiled here if the wheel's do not fit, not at each container's first start.
RUN /opt/taskquorum/bin/pip install --no-index --no-deps /build/dist/*.whl \
    && /opt/taskquorum/bin/python -m taskquorum_server.scheduling.warmup \
    && /opt/taskquorum/bin/pip uninstall --yes --quiet setuptools pip
COPY slim.py /build/
RUN /opt/taskquorum/bin/python /build/slim.py /slim && mkdir /build/data

FROM scratch
LABEL org.opencontainers.image.title="taskquorum" org.opencontainers.image.licenses="Apache-2.0"
COPY --from=environment /slim /
COPY --from=environment /opt/taskquorum /opt/taskquorum
# A new volume takes the owner of /data. A number, not a name, so that Kubernetes can tell that it is not root.
COPY --from=environment --chown=10001:10001 /build/data /data
USER 10001:10001
WORKDIR /data
ENV PATH=/opt/taskquorum/bin:/usr/bin HOME=/data LANG=C.UTF-8 PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 \
    TASKQUORUM_DATA_DIR=/data TASKQUORUM_HTTP=0.0.0.0:8080
VOLUME /data
EXPOSE 8080 5000
# Whether the process works, not whether the cluster has a quorum: a supervisor that restarts nodes for want of one makes it worse.
# The shell alone asks, since starting Python every few seconds would cost more than an idle node does.
HEALTHCHECK --interval=10s --timeout=3s --start-period=20s CMD ["bash", "-c", \
    "exec 3<>/dev/tcp/127.0.0.1/${TASKQUORUM_HTTP##*:} && printf 'GET /healthz HTTP/1.1\\r\\nHost: localhost\\r\\nConnection: close\\r\\n\\r\\n' >&3 && read -r _ status _ <&3 && test \"$status\" = 200"]
ENTRYPOINT ["taskquorum"]
CMD ["serve"]
